"""The credentials and the login token of a client. A connection gets a new token when the old one expires. etcd's
tokens also expire when the server restarts.
"""

from __future__ import annotations

import inspect
import os
from dataclasses import dataclass, field
from typing import Final

from raftkv.client.operation import Kind
from raftkv.client.transport.password import PasswordFunction, PasswordSource
from raftkv.errors import (
    AUTH_FAILED,
    AUTH_NOT_ENABLED,
    LOGIN_IS_OVER,
    Code,
    ConfigError,
)
from raftkv.net.credentials import secret_text
from raftkv.pb import paths, rpc_pb2

AUTHENTICATE: Final = Kind(
    name="authenticate",
    path=paths.AUTHENTICATE,
    parse=rpc_pb2.AuthenticateResponse.FromString,
    reads=True,  # If this request is sent twice, the server only creates another token.
)
_USER_VARIABLE: Final = "RAFTKV_USER"
_PASSWORD_VARIABLE: Final = "RAFTKV_PASSWORD"  # noqa: S105 - a name


@dataclass  # Without slots, so that a client that 0.11 has pickled, as in a waiting job, gets the default of `source`.
class Login:
    """A user name with its password.

    Attributes:
        token: last token that a server has returned; None if there is none. All nodes of raftkv accept the same tokens,
            so new connections use this token.
        source: if there is one, it provides the password instead of `password`.
    """

    user: str
    password: str = field(repr=False)
    token: str | None = field(default=None, repr=False, compare=False)
    source: PasswordSource | None = field(default=None, repr=False)

    def request(self, password: str) -> bytes:
        """Return the encoded request for a token."""
        return rpc_pb2.AuthenticateRequest(name=self.user, password=password).SerializeToString()


def login_of(user: str | None, password: str | PasswordFunction | None, *, with_environment: bool) -> Login | None:
    """Return the login from the arguments, or from the environment variables `$RAFTKV_USER` and `$RAFTKV_PASSWORD`.
    Return None if no user is given.

    Raises:
        ConfigError: the user or the password is missing, or is not text.
    """
    if user is None and password is None and with_environment:
        name, _, rest = os.environ.get(_USER_VARIABLE, "").partition(":")
        if not name:
            return None
        found = os.environ.get(_PASSWORD_VARIABLE) or rest
        return Login(secret_text(name, f"${_USER_VARIABLE}"), secret_text(found, "the password in the environment"))
    if user is None and password is None:
        return None
    if not user or password is None:
        raise ConfigError("user and password must be given together")
    if callable(password):
        raise ConfigError("password is a function, which only raftkv.connect and raftkv.aio.connect allow; pass a str")
    return Login(secret_text(user, "user"), secret_text(password, "password"))


def login_with_function(user: str | None, function: PasswordFunction, *, for_asyncio: bool) -> Login:
    """Return a login that calls `function` for its password. Raises ConfigError if an argument is invalid."""
    if not user:
        raise ConfigError("user and password must be given together")
    if inspect.iscoroutinefunction(function) and not for_asyncio:
        raise ConfigError("the password function is asynchronous, and needs a client from raftkv.aio.connect")
    return Login(secret_text(user, "user"), "", source=PasswordSource(function))


def needs_none(code: Code, message: str) -> bool:
    """Return whether a login failed because the cluster does not use authentication."""
    return code is Code.FAILED_PRECONDITION and message == AUTH_NOT_ENABLED


def is_about_login(message: str) -> bool:
    """Whether a call was rejected for its login. An earlier attempt might still have been applied."""
    return message == AUTH_FAILED or is_token_expired(message)


def is_token_expired(message: str) -> bool:
    """Return whether a server has rejected a call because the login token has expired."""
    return message in LOGIN_IS_OVER
