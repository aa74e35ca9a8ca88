"""An empty input never replaces a password.

`ours` is a raftkv node.
"""

from base64 import b64encode

import bcrypt
import pytest

from tests.server.grpc_api import Failed
from tests.state.auth.signing_in import PASSWORD

pytestmark = pytest.mark.long

HASH = bcrypt.hashpw(b"new", bcrypt.gensalt(4, prefix=b"2a"))
OLD = PASSWORD.format(name="root")


def working_passwords(side):
    return {one for one in ("", OLD, "new", "plain") if not isinstance(side.sign_in("root", one), Failed)}


def test_a_change_without_a_usable_password_is_refused(ours):
    ours.enable_auth()
    costly = HASH.replace(b"$04$", b"$31$")

    for hashed in ("", "not base64", "ä", b64encode(b"no hash").decode(), b64encode(costly).decode()):
        answer = ours.auth("UserChangePassword", "root", name="root", hashedPassword=hashed)
        assert "the new password is empty" in str(answer)

    assert working_passwords(ours) == {OLD}


@pytest.mark.parametrize("server", ["ours", "theirs"])
def test_a_change_uses_the_given_hash_unless_it_has_a_password(request, server):
    side = request.getfixturevalue(server)
    side.enable_auth()

    side.auth("UserChangePassword", "root", name="root", hashedPassword=b64encode(HASH).decode())
    assert working_passwords(side) == {"new"}

    side.auth("UserChangePassword", "root", name="root", password="plain", hashedPassword=b64encode(HASH).decode())
    assert working_passwords(side) == {"plain"}


@pytest.mark.parametrize("fields", [{}, {"password": "\0"}, {"hashedPassword": "no hash"}])
def test_a_new_user_without_a_usable_password_is_refused(ours, fields):
    assert "the new password is empty" in str(ours.auth("UserAdd", name="bob", **fields))

    assert list(ours.auth("UserList").users) == []


def test_a_new_user_gets_the_given_hash(ours):
    ours.auth("UserAdd", name="root", hashedPassword=b64encode(HASH).decode())
    ours.auth("UserGrantRole", user="root", role="root")
    ours.auth("AuthEnable")

    assert working_passwords(ours) == {"new"}
