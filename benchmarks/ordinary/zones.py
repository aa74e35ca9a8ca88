"""Members of raftkv or etcd that advertise the ports of `tests.rigs.delay` as peer URLs. Clients have no delay."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Sequence

from benchmarks.failover.etcd_node import behind_gates
from raftkv.lab.cluster.ports import port_of


def advertising(gates: Sequence[socket.socket], command: Sequence[str]) -> list[str]:
    """Return a server command with which the members n1, n2, … advertise these ports."""
    return [sys.executable, "-m", __name__, ",".join(str(port_of(gate)) for gate in gates), *command]


if __name__ == "__main__":
    ports = {f"n{number}": port for number, port in enumerate(sys.argv[1].split(","), 1)}
    os.execvp(sys.argv[2], behind_gates(sys.argv[2:], ports))
