"""Authentication for services that are tested without a cluster."""

from __future__ import annotations

from typing import Any

from raftkv.server.auth.authentication import Authenticator
from raftkv.server.calls.context import Context
from raftkv.state.auth import ANONYMOUS, UserTable
from raftkv.state.auth.tokens import Tokens


def disabled_authenticator(node: Any) -> Authenticator:
    """For tests with authentication disabled."""
    users, tokens = UserTable(), Tokens()
    return Authenticator(node, users=lambda: users, tokens=lambda: tokens)


def anonymous_context(timeout_s: float) -> Context:
    """The context of a call without a login."""
    return Context(ANONYMOUS, timeout_s)
