"""The search for users with the empty password hashes each stored password once."""

import asyncio

import bcrypt
import pytest

from raftkv.errors import ResourceExhausted
from raftkv.server.auth.empty_passwords import NAMES_MAX, EmptyPasswords
from raftkv.state.auth import UserTable, passwords
from raftkv.state.auth.users import User


def user_with(password):
    return User(password=bcrypt.hashpw(password, bcrypt.gensalt(4)).decode())


class Work:
    """Hashes on the event loop, and counts."""

    def __init__(self):
        self.count = 0
        self.is_full = False

    async def run(self, _key, work):
        if self.is_full:
            raise ResourceExhausted("too many requests")
        self.count += 1
        return work()


@pytest.fixture
def work():
    return Work()


async def result_of(search):
    async with asyncio.timeout(30):
        while (found := await search.poll()).unchecked:  # noqa: ASYNC110 - a report is the only way to ask
            await asyncio.sleep(0.01)
    return found


async def test_each_hash_is_checked_once_and_a_new_password_ends_the_finding(work):
    users = {
        "app": user_with(b""),
        "good": user_with(b"secret"),
        "login": User(is_without_password=True),
        "root": User(password=passwords.hashed("", salt=bytes(16))),
    }
    search = EmptyPasswords(lambda: UserTable(users=users), work)

    assert (await result_of(search)).users == (await result_of(search)).users == ["root", "app"]
    assert work.count == 3
    users["root"] = user_with(b"new")
    assert (await result_of(search)).users == ["app"]
    assert work.count == 4


async def test_a_search_that_yields_to_logins_continues_at_the_next_report(work):
    users = {f"user{number}": user_with(b"") for number in range(NAMES_MAX + 2)}
    search = EmptyPasswords(lambda: UserTable(users=users), work)
    work.is_full = True
    assert (await search.poll()).unchecked == len(users)

    work.is_full = False
    found = await result_of(search)

    assert (len(found.users), found.count) == (NAMES_MAX, len(users))
