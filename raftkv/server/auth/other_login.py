"""Ends the calls of a revoked login file that run as another user, by a password.

A call on such a connection has the revoked login as its caller, whatever its token. That user no longer exists, so the
call is refused wherever that of any deleted user is.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from raftkv.state.auth import Caller, UserTable
from raftkv.state.auth.caller import ALWAYS_VALID


@dataclass(frozen=True, slots=True)
class OtherLogin:
    """The login file of a connection (`raftkv.net.login_file`), for a call whose caller is another user, or none yet.

    Attributes:
        users: returns the users that this member has applied.
    """

    user: str
    users: Callable[[], UserTable] = field(compare=False)

    @property
    def is_revoked(self) -> bool:
        return is_revoked(self.user, self.users())

    def unless_revoked(self, caller: Caller) -> Caller:
        """Return `caller`, or this login if it is revoked."""
        return Caller(self.user, ALWAYS_VALID) if self.is_revoked else caller


def is_revoked(login: str, users: UserTable) -> bool:
    return users.is_on and login not in users.users
