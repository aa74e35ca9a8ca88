"""Changes of users, roles and permissions that differ from etcd. `test_against_etcd.py` covers the others."""

from __future__ import annotations

import pytest

from raftkv.errors import InvalidArgument, RequestError
from raftkv.state.auth import Caller
from raftkv.state.auth.changes import changed
from raftkv.state.auth.users import UserTable
from raftkv.state.replicated_limits import NAME_BYTES_MAX
from tests.state.auth.support import (
    READ,
    WRITE,
    change,
    changes_adding_user,
    changes_enabling_auth,
    grant,
    user_table_after,
)


@pytest.mark.parametrize("kind", ["user_add", "role_add"])
def test_a_user_name_that_is_too_long_is_refused(kind: str) -> None:
    changed(UserTable(), change(kind, name="ü" * (NAME_BYTES_MAX // 2)))
    with pytest.raises(InvalidArgument, match="longer than 256 bytes"):
        changed(UserTable(), change(kind, name="ü" * (NAME_BYTES_MAX // 2) + "x"))


def test_user_tables_do_not_depend_on_the_order_of_grants() -> None:
    grants = [grant("r", b"a", end, kind) for end, kind in ((b"", READ), (b"\0", WRITE), (b"b", READ))]

    tables = [user_table_after([change("role_add", name="r"), *order]) for order in (grants, grants[::-1])]

    assert tables[0] == tables[1]


def test_a_later_grant_for_the_same_range_replaces_the_earlier_one() -> None:
    table = user_table_after(
        [*changes_enabling_auth(), *changes_adding_user("u", (b"k", b"", WRITE), (b"k", b"", READ))]
    )

    rights = table.rights_of(Caller("u", table.revision))

    assert (rights.reads.holds(b"k"), rights.writes.holds(b"k")) == (True, False)


def test_a_change_computes_the_rights_anew_for_the_users_that_it_concerns_and_no_others() -> None:
    """With a thousand roles, that takes milliseconds."""
    before = user_table_after(
        [
            *changes_enabling_auth(),
            *changes_adding_user("u", (b"k", b"", READ)),
            *changes_adding_user("v", (b"k", b"", READ)),
        ]
    )
    caller = Caller("u", before.revision)
    rights = before.rights_of(caller)

    others = (
        change("user_add", name="w"),
        change("role_add", name="w"),
        grant("v", b"x"),
        change("user_delete", name="v"),
    )
    for one in others:
        assert user_table_after([one], before).rights_of(caller) is rights
    for one in (grant("u", b"x"), change("role_delete", role="u"), change("user_revoke_role", name="u", role="u")):
        assert user_table_after([one], before).rights_of(caller).reads.holds(b"x") == one.HasField(
            "role_grant_permission"
        )


def test_a_token_is_invalid_after_its_user_or_password_changed() -> None:
    before = user_table_after([*changes_enabling_auth(), *changes_adding_user("u", (b"k", b"", READ))])
    caller = Caller("u", before.revision)
    before.rights_of(caller)

    for changes in (
        [change("user_delete", name="u")],
        [change("user_delete", name="u"), change("user_add", name="u")],
        [change("user_change_password", name="u", hashedPassword="x")],
        [change("disable"), change("enable")],
    ):
        with pytest.raises(RequestError, match="invalid auth token"):
            user_table_after(changes, before).rights_of(caller)


def test_a_recreated_role_has_none_of_its_former_permissions() -> None:
    table = user_table_after(
        [*changes_enabling_auth(), *changes_adding_user("u", (b"k", b"", READ)), change("role_delete", role="u")]
    )

    table = user_table_after([change("role_add", name="u"), grant("u", b"k")], table)

    assert not table.rights_of(Caller("u", table.revision)).reads.holds(b"k")
