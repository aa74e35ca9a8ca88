"""The caller of a request, whose permissions apply."""

from __future__ import annotations

from typing import Final, NamedTuple

ALWAYS_VALID: Final = 2**63 - 1
"""Auth revision for a login with a certificate. It is the highest possible one, so the login never becomes outdated."""


class Caller(NamedTuple):
    """The user or node that makes a request.

    Attributes:
        user: user name; empty without a login.
        revision: auth revision of the login. A login becomes invalid if its user is deleted and added again.
        is_node: whether the request comes from this member itself, and therefore has all permissions. With a
            user, the member records a login whose password it has checked.
    """

    user: str = ""
    revision: int = 0
    is_node: bool = False


ANONYMOUS: Final = Caller()
"""The caller of a request without a login."""
INVALID_TOKEN_CALLER: Final = Caller("?", -1)
"""The caller of a request with an invalid token."""
THE_NODE: Final = Caller(is_node=True)
"""The caller of a request that the member makes itself."""
