"""Start a member that knows itself and its peers only by host names, and also logs to a file.

    python named_node.py COMMAND… FLAGS…

Like `tests/rigs/production_node.py`, it changes the flags of `LocalCluster`, and replaces itself with the member.
"""

import os
import re
import sys

if __name__ == "__main__":
    command = sys.argv[1:]
    name, data = (command[command.index(flag) + 1] for flag in ("--name", "--data-dir"))
    for position, flag in enumerate(command[:-1], start=1):
        if flag in ("--advertise-client-urls", "--initial-advertise-peer-urls"):
            command[position] = command[position].replace("127.0.0.1", f"{name}.members.test")
        elif flag in ("--initial-cluster", "--peer-dial"):
            command[position] = re.sub(r"(\w+)=(\w+://)?127\.0\.0\.1", r"\1=\2\1.members.test", command[position])
    logs = f"{os.path.dirname(data)}/logs/{name}"
    os.makedirs(logs, exist_ok=True)
    os.execvp(command[0], [*command, f"--log-outputs=stderr,{logs}/member.log"])
