"""The installation of docs/production.md on loopback: three members with a secret, logins and the shipped settings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.net.certificates import replace_file
from raftkv.net.secret import Secret
from raftkv.net.secret_certificates import authorities_pem, login_pem
from raftkv.pb import paths
from tests.rigs.production import PASSWORD, USERS, Site, shipped_settings, user_requests
from tests.support import wait_for


class SecretSite(Site):
    """Each user has a login file, which `files` names as its certificate and key. Root has no password."""

    @property
    def secret_file(self) -> Path:
        assert self.cluster.certificates is not None, "it was made with a secret"
        return self.cluster.certificates.secret

    def credentials(self, user: str, *, with_password: bool) -> dict[str, str]:
        password = {"user": user, "password": PASSWORD} if with_password and user != "root" else {}
        return {"login": self.files(user)["cert"], **password}

    def replace_logins(self) -> None:
        """Write all logins with the newest line of the secret. The cluster's own client gets that of root."""
        secret = Secret.read(self.secret_file, "the secret").newest()
        for user, folder in (*((one, one) for one in USERS), ("root", "")):
            login, place = login_pem(secret, user, self.endpoints), self.secret_file.parent / folder
            place.mkdir(exist_ok=True)
            for name, content in (
                ("ca.pem", authorities_pem(secret, "member")),
                ("client.key", login),
                ("client.pem", login),
            ):
                replace_file(place / name, content, mode=0o600)

    def enable_users(self) -> None:
        with self.caller() as caller:
            wait_for(lambda: caller.call(paths.AUTH_STATUS).enabled, "the members to enable authentication")
            for path, fields in user_requests():
                if "root" not in fields.values():
                    caller.call(path, **fields)


@contextmanager
def production_with_secret(
    command: Sequence[str] = SERVE, *, flags: Sequence[str] = (), parent: Path | None = None, proxy: bool = False
) -> Iterator[SecretSite]:
    """Like `production`."""
    command = ["env", *shipped_settings(command), *command]
    with LocalCluster.temporary(proxy=proxy, secret=True, command=command, flags=flags, parent=parent) as cluster:
        site = SecretSite(cluster)
        site.replace_logins()
        cluster.up()
        site.enable_users()
        yield site
