"""Loads the certificates that the global flags name. All clients of a command share them, because a pipe can be read
only once.

A *login* is a file with one application's certificate (`raftkv.net.login_file`). The *secret* is the text from which
members derive their certificates (`raftkv.net.secret`).
"""

from __future__ import annotations

import os
from functools import cache

from raftkv.net.client_tls import ClientTls
from raftkv.net.login_file import LOGIN_IN_VARIABLE, VARIABLE
from raftkv.net.secret import Secret


@cache
def tls_of_login(login: str) -> ClientTls:
    """`login` is `Settings.login`."""
    if login == LOGIN_IN_VARIABLE:
        return ClientTls.of_login(os.environ.get(VARIABLE, ""), login)
    return ClientTls.of_login(login, "--login")


@cache
def secret_of(secret_file: str) -> Secret:
    """Read this file, or `$RAFTKV_SECRET` if the path is empty."""
    return Secret.of_flag(secret_file)


@cache
def tls_of_secret(secret_file: str) -> ClientTls:
    from raftkv.net.secret_certificates import root_tls  # `cryptography` is slow to import.

    return root_tls(secret_of(secret_file))


@cache
def tls_of_files(ca_cert: str, cert: str, key: str, names: tuple[str, str, str], *, is_verifying: bool) -> ClientTls:
    return ClientTls(
        ca_cert=ca_cert or None, cert=cert or None, key=key or None, names=names, is_verifying=is_verifying
    )
