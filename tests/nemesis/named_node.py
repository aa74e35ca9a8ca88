"""Start a member that knows itself and its peers only by host names, and also logs to a file.

    python named_node.py COMMAND… FLAGS…

Like `tests/rigs/production_node.py`, it changes the flags of `LocalCluster`, and replaces itself with the member.
"""

import os
import re
import sys


def command_for(arguments):
    """Also create the folder of the log."""
    command = list(arguments)
    name, data = (command[command.index(flag) + 1] for flag in ("--name", "--data-dir"))
    for position, flag in enumerate(command[:-1], start=1):
        if flag in ("--advertise-client-urls", "--initial-advertise-peer-urls"):
            command[position] = command[position].replace("127.0.0.1", f"{name}.members.test")
        elif flag in ("--initial-cluster", "--peer-dial"):
            command[position] = re.sub(r"(\w+)=(\w+://)?127\.0\.0\.1", r"\1=\2\1.members.test", command[position])
    logs = f"{os.path.dirname(data)}/logs/{name}"
    os.makedirs(logs, exist_ok=True)
    return [*command, f"--log-outputs=stderr,{logs}/member.log"]


if __name__ == "__main__":
    words = command_for(sys.argv[1:])
    os.execvp(words[0], words)
