"""Stands in for a command of a shell, which `launching.py` runs as a child of pytest.

    python -IS launcher.py SOCKET COMMAND...

It passes on its environment, directory, standard streams, process group and signals, and ends like the command. It
imports little, because it delays every start.
"""

import _signal
import _socket
import marshal
import os
import sys

FORWARDED = (_signal.SIGHUP, _signal.SIGINT, _signal.SIGQUIT, _signal.SIGTERM, _signal.SIGUSR1, _signal.SIGUSR2)


def main(path, *words):
    channel = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    channel.connect(path)
    request = {"args": words, "env": dict(os.environ), "cwd": os.getcwd(), "process_group": os.getpgrp()}
    streams = b"".join(number.to_bytes(4, sys.byteorder) for number in (0, 1, 2))
    channel.sendmsg([marshal.dumps(request)], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
    for number in FORWARDED:
        _signal.signal(number, lambda number, _: channel.send(b"%d" % number))
    status = int(channel.recv(16))
    if status < 0:
        if -status != _signal.SIGKILL:
            _signal.signal(-status, _signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status)


if __name__ == "__main__":
    main(*sys.argv[1:])
