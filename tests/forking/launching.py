"""Runs commands for `launcher.py`, so that the children of a shell can be forked, too."""

import marshal
import os
import select
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

REQUEST_BYTES_MAX = 1 << 20
POLL_INTERVAL_S = 0.01


@contextmanager
def launcher():
    """Yield the words that precede a command in a shell of this session. The commands end with the block."""
    if sys.platform != "linux":
        yield []
        return
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(f"{directory}/launcher")
        listener.listen()
        accepting = threading.Thread(target=_accept, args=[listener])
        accepting.start()
        try:
            yield [sys.executable, "-IS", str(Path(__file__).with_name("launcher.py")), listener.getsockname()]
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            accepting.join()


def _accept(listener):
    ending, threads = threading.Event(), []
    with suppress(OSError):  # The listener was shut down.
        while True:
            threads.append(threading.Thread(target=_run, args=[listener.accept()[0], ending]))
            threads[-1].start()
    ending.set()
    for thread in threads:
        thread.join()


def _run(channel, ending):
    # A launcher can be killed at any time, and then its command is killed, too.
    with channel, suppress(ConnectionError):
        request, streams, _, _ = socket.recv_fds(channel, REQUEST_BYTES_MAX, 3)
        if not request:
            return
        try:
            process = subprocess.Popen(**marshal.loads(request), stdin=streams[0], stdout=streams[1], stderr=streams[2])
        finally:
            for stream in streams:
                os.close(stream)
        try:
            _forward_signals(channel, process, ending)
        finally:
            process.kill()
            process.wait()
        channel.send(b"%d" % process.returncode)
        while channel.recv(16):  # A close with an unread signal would discard the status.
            pass


def _forward_signals(channel, process, ending):
    """Return when the command or its launcher has ended."""
    poll = select.poll()
    poll.register(channel, select.POLLIN)
    while process.poll() is None and not ending.is_set():
        if poll.poll(POLL_INTERVAL_S * 1000):
            number = channel.recv(16)
            if not number:
                return
            process.send_signal(int(number))
