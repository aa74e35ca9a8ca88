"""A user with rights to one prefix learns which right a refused request, schedule, worker or registration lacks.

docs/glossary.md explains *namespace* and *mirror*. A *side* is a server with the tokens of its users, and `by` names
the user who makes a call.
"""

import logging
import threading
from contextlib import closing

import pytest

import raftkv
from raftkv.errors import PERMISSION_DENIED
from tests.server.process import servers_in
from tests.state.auth.signing_in import PASSWORD, READ_WRITE, ServerWithUsers
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long
LOGIN = {"user": "shop", "password": PASSWORD.format(name="shop"), "timeout": WAIT_S}


@pytest.fixture(scope="module")
def side(tmp_path_factory):
    """A node whose user `shop` has the prefix `shop/`."""
    with servers_in(tmp_path_factory.mktemp("refusals")) as servers:
        endpoint = servers.start().ready().endpoint
        with closing(ServerWithUsers(endpoint)) as side:
            side.add_role("shop", (b"shop/", b"shop0", READ_WRITE))
            side.add_user("shop", "shop")
            side.enable_auth()
            side.address = endpoint
            yield side


@pytest.fixture(scope="module")
def shop(side):
    with raftkv.connect(side.address, **LOGIN) as kv:
        yield kv


def grant(side, prefix):
    side.grant("shop", prefix + b"/", prefix + b"0", by="root")


def revoke(side, prefix):
    side.auth("RoleRevokePermission", "root", role="shop", key=prefix + b"/", range_end=prefix + b"0")


def logged(caplog, level):
    return [record.getMessage() for record in caplog.records if record.levelno == level]


@pytest.mark.parametrize(
    ("call", "needs"),
    [
        (lambda kv: kv.put("mode", ""), "write access to 'mode'"),
        (lambda kv: kv.put("mode", "", previous=True), "read and write access to 'mode'"),
        (lambda kv: kv.put("mode", "", ttl=600), "write access to 'mode', and to the other keys of its lease"),
        (lambda kv: kv.get(b"two\nlines"), r"read access to 'two\nlines'"),
        (lambda kv: list(kv.range(prefix="config/")), "read access to the prefix 'config/'"),
        (lambda kv: kv.count(prefix=""), "read access to all keys"),
        (lambda kv: kv.delete("a", end="c"), "write access to the keys from 'a' to 'c'"),
        (lambda kv: kv.increment("calls"), "read and write access to 'calls'"),
        (lambda kv: kv.lock("deploy").acquire(), "read and write access to the prefix 'deploy/'"),
        (lambda kv: kv.watch(prefix="config/", revision=1).next(), "read access to the prefix 'config/'"),
        (lambda kv: kv.mirror("config/"), "read access to the prefix 'config/'"),
        (
            lambda kv: kv.txn().when(kv["shop/a"].version == 0).then(kv.op.put("b", "")).commit(),
            "write access to 'b', and read access to 'shop/a'",
        ),
        (
            lambda kv: kv.put_many({f"shop/{one}": "" for one in range(9)} | {"stray": ""}),
            "write access to 'shop/0', 'shop/1', 6 more, 'shop/8', 'stray'",
        ),
        (lambda kv: kv.remove_member(1), "the role root"),
    ],
)
def test_a_refused_request_names_its_keys(shop, call, needs):
    with pytest.raises(raftkv.PermissionDenied) as refused:
        call(shop)

    assert str(refused.value) == f"{PERMISSION_DENIED}; the request needs {needs}"
    assert refused.value.message == PERMISSION_DENIED


async def test_a_refusal_in_a_namespace_names_the_stored_key(side):
    async with raftkv.aio.connect(side.address, namespace="bank/", **LOGIN) as kv:
        with pytest.raises(raftkv.PermissionDenied, match=r"needs write access to 'bank/mode'$"):
            await kv.put("mode", "")
        with pytest.raises(raftkv.PermissionDenied, match=r"needs read access to the prefix 'bank/'$"):
            await kv.count(prefix="")


def test_a_refused_schedule_logs_one_error_and_runs_when_it_gets_the_right(side, shop, caplog):
    has_run = threading.Event()

    def clean_up(_):
        has_run.set()

    with shop.every(1, clean_up):
        wait_for(lambda: logged(caplog, logging.ERROR), "the error")
        assert not has_run.wait(0.5)
        assert logged(caplog, logging.WARNING) == []
        grant(side, b"schedules")
        assert has_run.wait(WAIT_S)

    (error,) = logged(caplog, logging.ERROR)
    assert "needs read and write access to the prefix 'schedules/clean_up'" in error
    assert "name=" in error


def test_a_permitted_schedule_logs_no_error_although_it_may_not_register(shop, caplog):
    has_run = threading.Event()

    with shop.every(1, lambda _: has_run.set(), name="shop/clean-up"):
        assert has_run.wait(WAIT_S)

    assert logged(caplog, logging.ERROR) == []
    assert "may not read and write the prefix 'raftkv-schedules/'" in caplog.text


def test_a_refused_worker_logs_an_error_and_raises(shop, caplog):
    with pytest.raises(raftkv.PermissionDenied, match="'mails/"):
        next(shop.queue("mails"))

    (error,) = logged(caplog, logging.ERROR)
    assert "a worker of 'mails' is refused: its user needs read and write access to the prefix 'mails/'" in error


def test_a_refused_registration_logs_an_error_and_raises(shop, caplog):
    with pytest.raises(raftkv.PermissionDenied), shop.register("services/a", ""):
        pass

    (error,) = logged(caplog, logging.ERROR)
    assert "needs write access to 'services/a'" in error


def test_a_registration_that_loses_its_right_logs_an_error_and_returns_with_the_right(side, shop, caplog):
    grant(side, b"hosts")
    with shop.register("hosts/a", "", ttl=600):
        revoke(side, b"hosts")
        wait_for(lambda: logged(caplog, logging.ERROR), "the error")
        grant(side, b"hosts")
        wait_for(lambda: "is registered again" in caplog.text, "the registration")

    (error,) = logged(caplog, logging.ERROR)
    assert "needs read access to 'hosts/a'" in error
