"""Release 0.13 has stored empty passwords. Nobody logs in with them, and `root` can get another one.

A *side* is a server with the tokens of its users.
"""

from base64 import b64encode

import bcrypt
import pytest

from raftkv.errors import AUTH_FAILED
from tests.certificate_files import Authority
from tests.server.grpc_api import Failed
from tests.server.process import servers_in
from tests.state.auth.signing_in import ServerWithUsers
from tests.state.auth.test_certificates import with_certificate

pytestmark = pytest.mark.long


@pytest.fixture
def servers(tmp_path):
    with servers_in(tmp_path) as started:
        yield started


def store_empty_passwords(servers, release_0_13, *, is_enabled):
    node = servers.start(environment={"PYTHONPATH": str(release_0_13.directory)}).ready()
    old = ServerWithUsers(node.endpoint)
    for name in ("root", "imported"):
        old.auth("UserAdd", name=name)
    old.auth("UserChangePassword", name="imported", hashedPassword=b64encode(bcrypt.hashpw(b"", bcrypt.gensalt(4))))
    old.auth("UserGrantRole", user="root", role="root")
    if is_enabled:
        old.auth("AuthEnable")
        assert not isinstance(old.sign_in("root", ""), Failed)
    old.close()
    assert node.stop() == 0


def test_a_root_with_the_empty_password_gets_a_new_one_by_a_certificate(servers, release_0_13, tmp_path):
    """These are the steps of the manual for a lost password."""
    store_empty_passwords(servers, release_0_13, is_enabled=True)
    ca, (plain, secure) = Authority(tmp_path / "ca"), servers.ports(2)
    cert, key = ca.issue("node", hosts=["127.0.0.1"])
    servers.start(
        *("--listen-client-urls", f"http://127.0.0.1:{plain},https://127.0.0.1:{secure}"),
        *(f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={ca.file}", "--client-cert-auth"),
    ).ready()
    anybody, root = ServerWithUsers(f"127.0.0.1:{plain}"), with_certificate(ca, f"127.0.0.1:{secure}", "root")

    for name in ("root", "imported"):
        for password in ("", "\0", "\0" * 72 + "x"):
            assert AUTH_FAILED in str(anybody.sign_in(name, password))
    root.auth("UserChangePassword", name="root", password="new")

    assert not isinstance(anybody.sign_in("root", "new"), Failed)
    for side in (anybody, root):
        side.close()


def test_authentication_is_not_enabled_while_root_has_the_empty_password(servers, release_0_13):
    store_empty_passwords(servers, release_0_13, is_enabled=False)
    side = ServerWithUsers(servers.start().ready().endpoint)

    assert "root has an empty password" in str(side.auth("AuthEnable"))
    side.auth("UserChangePassword", name="root", password="new")

    assert not isinstance(side.auth("AuthEnable"), Failed)
    side.close()
