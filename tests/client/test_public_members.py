"""Everything that looks public on the clients' classes is on the page of signatures, and is safe to call."""

import ast
import asyncio
import gc
import inspect
import re
import uuid

import pytest

import raftkv
import raftkv.aio
import raftkv.errors
from tests.client.test_lease import revoke
from tests.docs.page import ROOT
from tests.support import WAIT_S

SECTIONS = dict(re.findall(r"(?ms)^### (\S+)\n(.*?)(?=^#)", (ROOT / "docs/reference/python.md").read_text() + "#"))


def members_of(cls):
    """Yield the names that raftkv defines on a class, or assigns to its objects."""
    for base in cls.__mro__:
        if base.__module__.startswith("raftkv."):
            yield from (*vars(base), *inspect.get_annotations(base))
            for node in ast.walk(ast.parse(inspect.getsource(base))):
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                    yield from [node.attr] if ast.unparse(node.value) == "self" else []


def test_each_member_without_an_underscore_is_on_the_page_of_signatures():
    classes = {getattr(raftkv, name): f"raftkv.{name}" for name in raftkv.__all__ if not name.startswith("Async")}
    classes = {getattr(raftkv.aio, name): f"raftkv.aio.{name}" for name in raftkv.aio.__all__} | classes
    of_clients = [one for one in classes if inspect.isclass(one) and one.__module__.startswith("raftkv.client")]

    missing = {
        f"{classes[cls]}.{name}"
        for cls in of_clients
        for name in members_of(cls)
        if not name.startswith("_")
        and not any(
            re.search(rf"(?m)^(async )?(def )?{name}\b", SECTIONS.get(classes.get(one), "")) for one in cls.mro()
        )
    }

    assert raftkv.aio.AsyncLock in of_clients
    assert missing == set()


def test_the_module_of_errors_exports_all_its_classes_and_nothing_else():
    classes = inspect.getmembers(raftkv.errors, inspect.isclass)

    assert sorted(raftkv.errors.__all__) == [name for name, one in classes if one.__module__ == "raftkv.errors"]
    assert all({f"raftkv.{name}", f"raftkv.errors.{name}"} & SECTIONS.keys() for name in raftkv.errors.__all__)


async def test_a_lock_refuses_the_id_of_a_lease():
    async with raftkv.aio.connect("127.0.0.1:1") as kv:
        with pytest.raises(raftkv.ConfigError, match="lease is 7"):
            kv.lock("name", lease=7)
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.ConfigError, match="lease is 7"):
        kv.lock("name", lease=7)


@pytest.mark.long
async def test_a_function_of_transact_cannot_commit_its_attempt(node):
    key = uuid.uuid4().hex

    async def take(attempt):
        attempt.put(key, int((await attempt.require(key)).text) - 1)
        await attempt.commit()

    async with raftkv.aio.connect(node) as kv:
        await kv.put(key, 100)

        with pytest.raises(AttributeError):
            await kv.transact(take, timeout=1)

        assert (await kv.require(key)).text == "100"


@pytest.mark.long
async def test_on_lost_gets_the_object_that_the_client_has_returned(node):
    told = asyncio.Queue()
    async with raftkv.aio.connect(node) as kv:
        lease = await kv.lease(2, on_lost=told.put_nowait)
        lock = kv.lock(uuid.uuid4().hex, on_lost=told.put_nowait)
        election = kv.election(uuid.uuid4().hex, on_lost=told.put)
        await lock.acquire()
        await election.campaign("me")

        await asyncio.to_thread(revoke, node, lease.id)
        await kv.delete(lock.key)
        await kv.delete(election.key)

        assert {await asyncio.wait_for(told.get(), WAIT_S) for _ in range(3)} == {lease, lock, election}


@pytest.mark.long
async def test_an_asyncio_lease_is_renewed_after_the_program_has_forgotten_it(node, monkeypatch):
    renewed = asyncio.Event()
    validity = "raftkv.client.coordination.lease_validity.LeaseValidity"
    monkeypatch.setattr(f"{validity}.renew_in", lambda *_: 0.05)
    monkeypatch.setattr(f"{validity}.renewed", lambda *_, **__: renewed.set())
    async with raftkv.aio.connect(node) as kv:
        await kv.lease(60)
        gc.collect()

        for _ in range(2):
            renewed.clear()
            await asyncio.wait_for(renewed.wait(), WAIT_S)
