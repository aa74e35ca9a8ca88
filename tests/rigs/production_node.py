"""Start a member of raftkv or etcd with mutual TLS on both ports, from the files of `raftkv cert create`.

    python production_node.py CERTIFICATES COMMAND… FLAGS…

`LocalCluster` gives all nodes one certificate, and their peer ports none. This program changes its flags, and replaces
itself with the member, so the process ID stays the same. It imports little, because it delays every start.
"""

import os
import sys

FILES = {
    "--cert-file": "node.pem",
    "--key-file": "node.key",
    "--trusted-ca-file": "ca.pem",
    "--peer-cert-file": "peer.pem",
    "--peer-key-file": "peer.key",
    "--peer-trusted-ca-file": "peer-ca.pem",
}


def command_for(arguments):
    certificates, *command = arguments
    name = command[command.index("--name") + 1]
    for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster"):
        position = command.index(flag) + 1
        command[position] = command[position].replace("http://", "https://")
    command += [f"{flag}={certificates}/{name}/{file}" for flag, file in FILES.items()]
    return [*command, "--client-cert-auth"]


if __name__ == "__main__":
    words = command_for(sys.argv[1:])
    os.execvp(words[0], words)
