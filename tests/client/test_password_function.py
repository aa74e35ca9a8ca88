"""`password=` as a function, on a node with users.

`Vault` plays a secrets manager from which the function gets the password. docs/glossary.md explains *mirror*. A *side*
is a server with the tokens of its users, and `by` names the user who makes a call.
"""

import asyncio
import io
import multiprocessing
import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

import raftkv
from raftkv.client.transport import password
from tests.needs import needs
from tests.server.grpc_api import Failed
from tests.server.process import servers_in
from tests.state.auth.signing_in import ServerWithUsers, etcd_for_users
from tests.support import WAIT_S, eventually, wait_for

pytestmark = pytest.mark.long
TTL_S = 9
"""Leaves time for several password hashes on a busy host."""


class Vault:
    """A password function, and the administrator of its user."""

    def __init__(self, side, endpoint, user):
        self.side, self.endpoint, self.user = side, endpoint, user
        self.secret = f"{user}s-password"
        self.call_count = 0
        self.is_open = threading.Event()
        self.is_open.set()

    def __call__(self):
        self.call_count += 1
        self.is_open.wait(3 * WAIT_S)
        if isinstance(self.secret, Exception):
            raise self.secret
        return self.secret

    def change_in_store(self, new):
        """This also ends the user's logins."""
        self.side.sign_in("root")
        assert not isinstance(self.side.auth("UserChangePassword", "root", name=self.user, password=new), Failed)

    def connect(self, connect=raftkv.connect, **options):
        return connect(self.endpoint, **{"user": self.user, "password": self, "timeout": WAIT_S, **options})


@pytest.fixture(scope="module")
def node_with_users(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        endpoint = servers.start().ready().endpoint
        with closing(ServerWithUsers(endpoint)) as side:
            side.enable_auth()
            yield side, endpoint


@pytest.fixture
def etcd_with_users(tmp_path):
    with etcd_for_users(tmp_path) as endpoint, closing(ServerWithUsers(endpoint)) as side:
        side.enable_auth()
        yield side, endpoint


@pytest.fixture
def vault(request):
    side, endpoint = request.getfixturevalue(f"{getattr(request, 'param', 'node')}_with_users")
    user = f"user{abs(hash(request.node.name))}"
    side.add_user(user, "root", by="root")
    vault = Vault(side, endpoint, user)
    yield vault
    vault.is_open.set()


def await_renewal(lease):
    expires_at = time.monotonic() + lease.remaining()
    wait_for(lambda: lease.lost.is_set() or time.monotonic() + lease.remaining() > expires_at + 1, "a renewal")
    assert not lease.lost.is_set()


def error_with(text, call):
    """Repeat a call until its error has the text. On a busy host, a deadline can pass in the middle of a login."""
    end = time.monotonic() + WAIT_S
    while True:
        with pytest.raises(raftkv.DeadlineExceeded) as raised:
            call(timeout=0.5)
        if text in str(raised.value):
            return raised.value
        assert time.monotonic() < end, raised.value


def test_the_function_is_called_for_a_login_and_not_for_each_request(vault):
    with vault.connect() as kv:
        assert vault.call_count == 0
        for _ in range(30):
            kv.put("k", "v")

    assert vault.call_count == 1


@pytest.mark.parametrize(
    "vault", ["node", pytest.param("etcd", marks=[needs("etcd"), pytest.mark.before_release])], indirect=True
)
@pytest.mark.parametrize("is_late", [False, True], ids=["function first", "store first"])
def test_locks_waiters_watches_and_mirrors_survive_a_changed_password(vault, is_late):
    name = vault.user
    with vault.connect() as kv, kv.lease(TTL_S) as lease, kv.watch(f"{name}-key") as watch:
        lock, waiter = kv.lock(name, lease=lease), kv.lock(name, timeout=WAIT_S)
        lock.acquire()
        mirror = kv.mirror(f"{name}-")
        waiting = threading.Thread(target=waiter.acquire)
        waiting.start()
        wait_for(lambda: kv.count(prefix=f"{name}/") == 2)

        vault.secret = vault.secret if is_late else "new"
        calls = vault.call_count
        vault.change_in_store("new")
        if is_late:
            wait_for(lambda: vault.call_count >= calls + 2, "rejected logins")
        vault.secret = "new"
        kv.put(f"{name}-key", "after")
        await_renewal(lease)

        assert [event.text for event in watch.next(timeout=WAIT_S)] == ["after"]
        wait_for(lambda: mirror.get("key") == "after")
        assert lock.is_held
        lock.release()
        waiting.join()
        assert waiter.is_held


def test_a_service_and_its_standby_follow_the_manuals_order_of_a_rotation(vault):
    name, old = vault.user, vault.secret
    with vault.connect() as active, vault.connect() as standby, ThreadPoolExecutor() as pool:
        successor = standby.election(name, ttl=WAIT_S)
        with active.leading(name, ttl=WAIT_S) as term:
            campaign = pool.submit(successor.campaign, "standby", timeout=2 * WAIT_S)
            wait_for(lambda: active.count(prefix=f"{name}/") == 2)

            vault.secret = "new"
            for in_store in old, "new":  # The first ends all logins between the two steps.
                vault.change_in_store(in_store)
                assert active.txn().when(term.fence).commit().succeeded
                assert standby.count(prefix=f"{name}/") == 2

        campaign.result()
        assert successor.is_leader


@pytest.mark.parametrize("fault", ["blocks", "raises"])
def test_a_failing_function_stalls_no_renewal_while_its_last_password_is_valid(vault, fault):
    with vault.connect() as kv, kv.lease(TTL_S) as lease:
        old = vault.secret
        if fault == "blocks":
            vault.is_open.clear()
        else:
            vault.secret = OSError("sealed")
        vault.change_in_store(old)

        await_renewal(lease)

        assert vault.call_count > 1


@pytest.mark.parametrize(
    ("secret", "reason"),
    [(OSError("hunter2"), "has raised OSError"), (b"hunter2", "has raised TypeError"), (None, "has not returned")],
)
def test_without_a_password_a_write_is_not_applied_and_names_the_reason(vault, secret, reason):
    right, vault.secret = vault.secret, secret or vault.secret
    if secret is None:
        vault.is_open.clear()

    with vault.connect() as kv:
        error = error_with(f"the password function {reason}", partial(kv.put, vault.user, "v"))
        vault.secret = right
        vault.is_open.set()

        assert kv.get(vault.user) is None
    assert error.outcome is raftkv.Outcome.NOT_APPLIED
    assert "hunter2" not in str(error)
    assert vault.call_count < 10


ON_THEIR_OWN_CONNECTION = pytest.mark.parametrize(
    "call",
    [lambda kv, **limit: kv.status(kv.endpoints[0], **limit), lambda kv, **limit: kv.snapshot(io.BytesIO(), **limit)],
    ids=["status", "snapshot"],
)


@ON_THEIR_OWN_CONNECTION
def test_a_call_that_is_never_repeated_waits_for_a_slow_function(vault, call):
    def slow():
        time.sleep(4 * password.WAIT_S)
        return vault.secret

    with vault.connect(password=slow) as kv:
        assert call(kv)


@ON_THEIR_OWN_CONNECTION
def test_a_call_that_is_never_repeated_ends_although_the_function_hangs(vault, call):
    vault.is_open.clear()

    with vault.connect() as kv, pytest.raises((raftkv.Unavailable, raftkv.DeadlineExceeded)) as raised:
        call(kv, timeout=0.5)

    assert raised.value.outcome is raftkv.Outcome.NOT_APPLIED


def test_a_wrong_first_password_is_an_error_at_once(vault):
    vault.secret = "wrong"

    with vault.connect() as kv, pytest.raises(raftkv.InvalidArgument, match="authentication failed"):
        kv.get("k")


def test_a_password_that_stays_wrong_fails_calls_and_is_logged_once(vault, caplog):
    with vault.connect() as kv:
        kv.get("k")
        vault.change_in_store("other")

        error_with("rejects the password", partial(kv.get, "k"))

    assert vault.call_count < 10
    assert caplog.messages.count("the server rejects the password from the password function") == 1


def test_a_call_that_hangs_is_replaced_by_another(vault, monkeypatch):
    monkeypatch.setattr(password, "HUNG_S", 0.3)
    functions = iter([vault, lambda: vault.secret])
    vault.is_open.clear()

    with vault.connect(password=lambda: next(functions)()) as kv:
        assert kv.get("none") is None


async def test_a_blocking_function_does_not_block_the_event_loop(vault):
    vault.is_open.clear()
    async with vault.connect(raftkv.aio.connect) as kv:
        reading = asyncio.create_task(kv.get("none"))
        await eventually(lambda: vault.call_count)
        vault.is_open.set()

        assert await reading is None


async def test_a_coroutine_function_runs_on_the_event_loop_of_the_client(vault):
    loops = []

    async def secret():
        loops.append(asyncio.get_running_loop())
        return vault.secret

    async with vault.connect(raftkv.aio.connect, password=secret) as kv:
        await kv.get("none")

    assert loops == [asyncio.get_running_loop()]
    with pytest.raises(raftkv.ConfigError, match=r"needs a client from raftkv\.aio\.connect"):
        vault.connect(password=secret)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_does_not_wait_for_a_call_in_its_parent(vault, monkeypatch):
    monkeypatch.setattr(password, "HUNG_S", 3 * WAIT_S)

    def child():
        vault.is_open = threading.Event()
        vault.is_open.set()
        kv.put(vault.user, "child")

    vault.is_open.clear()
    with vault.connect() as kv:
        error_with("has not returned", partial(kv.get, "k"))
        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()

    assert process.exitcode == 0


def test_a_pickled_client_calls_the_function(vault, tmp_path):
    (tmp_path / "secret").write_text(vault.secret)

    with vault.connect(password=(tmp_path / "secret").read_text) as kv:
        kv.get("k")
        with pickle.loads(pickle.dumps(kv)) as copy:
            (tmp_path / "secret").write_text("new")
            vault.change_in_store("new")

            assert copy.get("none") is None


def test_a_login_that_was_pickled_without_a_source_still_works(vault):
    login = pickle.loads(
        b"\x80\x02craftkv.client.transport.login\nLogin\n)\x81N}(Vuser\nVroot\nVpassword\nVroots-password\nVtoken\nNu\x86b."
    )

    with raftkv.Client((vault.endpoint,), login=login, timeout=WAIT_S) as kv:
        assert kv.get("none") is None


def test_a_function_needs_a_user_and_is_no_password_of_a_member(tmp_path):
    with pytest.raises(raftkv.ConfigError, match="must be given together"):
        raftkv.connect("127.0.0.1:1", password=str)
    with pytest.raises(raftkv.ConfigError, match="pass a str"):
        raftkv.member(tmp_path, user="app", password=str)


@pytest.mark.parametrize("kept_s", [WAIT_S, 0])
async def test_a_result_serves_logins_until_a_server_judges_it_or_it_is_old(monkeypatch, kept_s):
    monkeypatch.setattr(password, "WAIT_S", WAIT_S)
    monkeypatch.setattr(password, "UNTRIED_S", kept_s)
    source = password.PasswordSource(iter("abcd").__next__)

    unanswered, rejected = await source.get(), await source.get()
    source.discard(rejected)
    source.accept(accepted := await source.get())

    assert unanswered + rejected + accepted + await source.get() == ("aabc" if kept_s else "abcd")


def test_a_corrected_first_password_is_used_at_once(vault):
    right, vault.secret = vault.secret, "wrong"
    with vault.connect() as kv:
        with pytest.raises(raftkv.InvalidArgument):
            kv.get("k")
        vault.secret = right

        assert kv.get("none") is None
