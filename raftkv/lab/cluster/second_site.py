"""A second site for a local cluster: a continuous backup that can replace the cluster after a disaster.

The backup process copies every write to an *archive*, and applies it to a database of its own, the *standby*. A
*take-over* starts a new cluster from that. See `raftkv.backup`.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final, Self

from raftkv.errors import RequestError
from raftkv.lab.cluster.local import READY_DEADLINE_S, LocalCluster
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from raftkv.lab.errors import LabError
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from raftkv.system.logs import tail
from raftkv.system.process import ProcessRef, end_all, environment_without_settings, exit_status, spawn, wait_until

RAFTKV: Final = (sys.executable, "-m", "raftkv")
_TIMEOUTS: Final = Timeouts(call_s=5.0, dial_s=0.1)
_POLL_INTERVAL_S: Final = 0.05


class SecondSite:
    """Leaving the `with` block ends the site's processes, and deletes its directory.

    Attributes:
        archive: address of the archive; by default a directory of this site.
        endpoint: where the new cluster serves clients after `take_over`.
        backup: the backup process, after `start_backup`.
    """

    def __init__(self, cluster: LocalCluster, archive: str = "") -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="second-site-", dir=cluster.directory))
        self.archive = archive or str(self.directory / "archive")
        self._members = list(cluster.endpoints.values())
        kept = environment_without_settings()
        self._environment = kept | {TOKEN_VARIABLE: cluster.state.token}  # By it, `reaper.py` finds these processes.
        self._certificates, self._tls = cluster.certificates, cluster.tls
        self._holders = hold_ports(2)
        """Sockets that reserve the client port and the peer port of the new cluster."""
        self.endpoint = f"{'https' if self._tls else 'http'}://127.0.0.1:{port_of(self._holders[0])}"
        self._processes: list[ProcessRef] = []
        self.backup: ProcessRef | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        end_all(self._processes, grace_s=0)
        for process in self._processes:
            exit_status(process.pid)
        for holder in self._holders:
            holder.close()
        shutil.rmtree(self.directory)

    def start_backup(self, *flags: str) -> None:
        """Start a backup of the current cluster, which is the new one after a take-over. An earlier process is killed."""
        end_all([self.backup] if self.backup else [], grace_s=0)
        self.backup = self._spawn("run", flags)

    def wait_until_restored(self, revision: int = 1, *, deadline_s: float = READY_DEADLINE_S) -> None:
        """Wait until the backup reports that its standby has this revision. Raises LabError."""
        assert self.backup is not None, "the backup was not started"
        end = time.monotonic() + deadline_s
        with Caller(self._members, _TIMEOUTS, tls=self._tls) as caller:
            while self.backup.alive and time.monotonic() < end:
                with suppress(RequestError):
                    if any(one.restored_revision >= revision for one in caller.call(paths.NODE_REPORT).backups):
                        return
                time.sleep(_POLL_INTERVAL_S)
        raise LabError(f"the backup has not restored revision {revision}: {self.log_tail('run')}")

    def take_over(self) -> dict[str, Any]:
        """Take over, and wait until the new cluster has acknowledged a write. Returns the command's result.

        Raises:
            LabError: the take-over has failed.
        """
        peer = f"http://127.0.0.1:{port_of(self._holders[1])}"
        flags = ("--yes", "-w", "json", "--data-dir", str(self.directory / "new.raftkv"))
        serve = ["--listen-client-urls", self.endpoint, "--listen-peer-urls", peer]
        if self._certificates is not None:
            serve += chain.from_iterable(self._certificates.node_flags().items())
        process = self._spawn("take-over", (*flags, "--initial-advertise-peer-urls", peer, "--", *serve))

        def has_written() -> bool:
            with suppress(RequestError), Caller([self.endpoint], _TIMEOUTS, tls=self._tls) as caller:
                return bool(caller.call(paths.PUT, key=b"taken-over"))
            return not process.alive

        if not wait_until(has_written, READY_DEADLINE_S) or not process.alive:
            raise LabError(f"the take-over has failed: {self.log_tail('take-over')}")
        self._members = [self.endpoint]
        lines = (self.directory / "take-over.log").read_text().splitlines()
        result: dict[str, Any] = json.loads(next(line for line in lines if line.startswith("{")))
        return result

    def log_tail(self, command: str) -> str:
        return "\n".join(tail(self.directory / f"{command}.log", 20))

    def _spawn(self, command: str, flags: Sequence[str]) -> ProcessRef:
        own = ["--endpoints", ",".join(self._members), "--work-dir", str(self.directory / "standby")]
        if (files := self._certificates) is not None:
            own += ["--cacert", str(files.ca), "--cert", str(files.client[0]), "--key", str(files.client[1])]
        arguments = [*RAFTKV, "backup", command, self.archive, *own, *flags]
        self._processes.append(spawn(arguments, log=self.directory / f"{command}.log", environment=self._environment))
        return self._processes[-1]
