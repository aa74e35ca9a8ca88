"""Records which line of the cluster's secret has signed each login, during a rotation (`raftkv.net.secret`).

Only a handshake shows the line, because the store has no more than a login's user. `raftkv doctor` combines the records
of all members.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from raftkv.net.listeners.exchange import Identity
from raftkv.net.login_file import USER
from raftkv.net.secret import ROOT
from raftkv.pb.report_pb2 import Login


class SeenLogins:
    """The logins that have connected to this member since its start. Only a holder of the secret can add a name."""

    def __init__(self) -> None:
        self._is_older: dict[str, bool] = {}
        self._older_connections: Counter[str] = Counter()

    def opened(self, identity: Identity) -> None:
        """Record a new connection. Call `closed` when it ends."""
        if identity.is_of_older_line is not None:
            self._is_older[identity.common_name] = identity.is_of_older_line
        if identity.is_of_older_line:
            self._older_connections[identity.common_name] += 1

    def closed(self, identity: Identity) -> None:
        if identity.is_of_older_line:
            self._older_connections[identity.common_name] -= 1

    def report(self, users: Iterable[str]) -> list[Login]:
        """Return the logins among the users, which leaves out revoked ones.

        A program with the older secret itself is `root`. It counts only while it is connected, as it cannot be revoked.
        """
        found = [
            Login(name=name, line=self._line_of(name), is_connected=self._older_connections[name] > 0)
            for name in filter(USER.fullmatch, users)
        ]
        if self._older_connections[ROOT]:
            found.append(Login(name=ROOT, line=Login.OLDER, is_connected=True))
        return found

    def _line_of(self, name: str) -> Login.Line:
        if name not in self._is_older:
            return Login.UNKNOWN
        return Login.OLDER if self._is_older[name] else Login.NEWER
