"""Every duration of the public API takes seconds, a `timedelta` or a text.

docs/glossary.md explains *mirror*. `node` is the address of a one-node cluster.
"""

import asyncio
import inspect
import math
import subprocess
import sys
import typing
import uuid
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from functools import partial
from pathlib import Path

import pytest

import raftkv
import raftkv.testing
from raftkv.client.threads.forwarding import finished, settled
from raftkv.durations import in_seconds

ROOT = Path(__file__).parents[2]
DURATIONS = {"timeout", "ttl", "delay", "pause", "pauses", "period", "time_limit", "linger", "start_timeout"}


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture(params=["text", "timedelta"])
def form(request):
    """Converts seconds to a form of a duration."""
    return (lambda seconds: f"{seconds}s") if request.param == "text" else (lambda seconds: timedelta(seconds=seconds))


@pytest.fixture(params=["blocking", "asyncio"])
async def run(request, node, form):
    """Runs a coroutine function with either client. It must pass each result of the client to `settled`."""

    async def run(use):
        if request.param == "asyncio":
            async with raftkv.aio.connect(node, timeout=form(20)) as kv:
                await use(kv)
        else:
            with raftkv.connect(node, timeout=form(20)) as kv:
                await asyncio.to_thread(finished, use(kv))

    return run


@pytest.mark.parametrize(
    ("duration", "seconds"),
    [
        *[(5, 5), (0.5, 0.5), (Fraction(1, 2), 0.5), (Decimal(2), 2), (timedelta(days=1), 86400)],
        *[("500ms", 0.5), ("5m", 300), ("1h30m", 5400), ("1.1h", 3960), ("2w", 1209600), ("36500d", 3153600000)],
    ],
)
def test_a_duration_is_converted_to_seconds(duration, seconds):
    assert in_seconds(duration) == seconds


@pytest.mark.parametrize("wrong", ["5", "5 m", "5M", "m", "", b"5m", None, [5]])
def test_anything_else_is_in_no_range(wrong):
    assert math.isnan(in_seconds(wrong))


def test_every_duration_of_the_public_api_is_annotated_as_one():
    public = [getattr(module, name) for module in (raftkv, raftkv.aio) for name in module.__all__]
    classes = [one for one in (*public, raftkv.testing.Cluster) if inspect.isclass(one)]
    methods = [method for one in classes for name, method in inspect.getmembers(one) if not name.startswith("_")]

    annotations = {
        f"{function.__qualname__}({name})": parameter.annotation
        for function in filter(inspect.isfunction, (*public, *methods))
        for name, parameter in inspect.signature(function).parameters.items()
        if name in DURATIONS
    }

    assert len(annotations) > 100
    assert [where for where, text in annotations.items() if not text.startswith(("Duration", "Period"))] == []


async def test_keys_take_every_form_of_a_duration(run, name, form):
    async def use(kv):
        times = {"ttl": form(300), "timeout": form(20)}
        await settled(kv.put(f"{name}/put", "", **times))
        await settled(kv.create(f"{name}/create", "", **times))
        await settled(kv.replace(f"{name}/create", "new", old="", **times))
        await settled(kv.increment(f"{name}/increment", **times))
        await settled(kv.put_many({f"{name}/many": "", f"{name}/expire": ""}, **times))
        await settled(kv.expire(f"{name}/expire", **times))
        await settled(kv.transact(lambda attempt: attempt.put(f"{name}/txn", "", ttl=form(300)), timeout=form(20)))
        await settled(kv.txn().then(kv.op.increment(f"{name}/n")).commit(timeout=form(20)))

        keys = [f"{name}/{last}" for last in ("put", "create", "increment", "many", "expire", "txn")]
        assert len(await settled(kv.get_many(keys, timeout=form(20)))) == 6
        assert all([200 < await settled(kv.time_to_live(key, timeout=form(20))) < 400 for key in keys])

    await run(use)


async def test_locks_elections_and_jobs_take_every_form_of_a_duration(run, name, form):
    async def use(kv):
        long, ttl = form(20), form(300)
        lock, election = kv.lock(f"{name}/lock", ttl=ttl, timeout=long), kv.election(f"{name}/election", ttl=ttl)
        queue = kv.queue(f"{name}/queue", ttl=ttl, pauses=[long], time_limit=long)
        await settled(lock.acquire())
        await settled(election.campaign("me", timeout=long))
        await settled(election.campaign("me again", timeout=long))
        job_id = await settled(queue.put("mail", id="7", timeout=long))
        job = await settled(queue.get(timeout=long))

        leader = await settled(election.leader(timeout=long))
        claim = await settled(kv.require(job.item.key.replace(b"/jobs/", b"/taken/")))
        assert all([200 < await settled(kv.time_to_live(key)) <= 300 for key in (lock.key, leader.key, claim.key)])
        await settled(job.fail(retry=False, timeout=long))
        assert await settled(queue.retry(job_id, timeout=long))
        await settled((await settled(queue.get())).done(timeout=long))
        assert await settled(queue.count(timeout=long)) == 0
        await settled(election.resign(timeout=long))
        await settled(lock.release(timeout=long))

    await run(use)


async def test_every_wait_ends_after_any_form_of_a_duration(run, name, form):
    async def use(kv):
        short, holder = form(0.01), kv.lock(f"{name}/lock")
        await settled(holder.acquire())
        watch, follow, mirror = kv.watch(name), kv.follow(name), await settled(kv.mirror(f"{name}/none/"))
        await settled(follow.next(timeout=form(20)))
        observation = kv.election(f"{name}/none").observe()
        waits = [watch.next, follow.next, mirror.wait, observation.next, kv.queue(name).get]

        for wait in (*waits, partial(kv.election(f"{name}/lock").campaign, "me")):
            with pytest.raises(raftkv.DeadlineExceeded, match=r"within 0\.01 s"):
                await settled(wait(timeout=short))
            with pytest.raises(raftkv.ConfigError, match="timeout is '5 m'; it must be seconds, a timedelta or a text"):
                await settled(wait(timeout="5 m"))
        assert not await settled(kv.lock(f"{name}/lock").acquire(blocking=True, timeout=form(0)))
        assert not await settled(holder.lost.wait(short))
        for closing in (watch, follow, mirror, observation):
            await settled(closing.close())

    await run(use)


def test_blocks_take_every_form_of_a_duration(node, name, form):
    times = {"ttl": form(300), "timeout": form(20)}
    with (
        raftkv.connect(node, timeout=form(20), limits=raftkv.Limits(stall_s=form(5))) as kv,
        kv.lease(**times) as lease,
        kv.register(f"{name}/here", "", **times),
        kv.semaphore(f"{name}/slots", 2, **times),
        kv.leading(f"{name}/leader", **times),
        kv.every(form(3600), lambda _: None, name=f"{name}/hourly", ttl=form(300), time_limit=form(20)),
    ):
        assert (lease.ttl, lease.keys(timeout=form(20))) == (300, ())
        assert all(200 < kv.time_to_live(item.key) <= 300 for item in kv.range(prefix=name) if item.lease)


@pytest.mark.parametrize("ttl", ["300", "299.5", 299.1, "299001ms", timedelta(seconds=299, microseconds=1)])
def test_a_ttl_is_rounded_up_and_needs_no_unit(node, name, ttl):
    with raftkv.connect(node) as kv, kv.lease(ttl) as lease:
        kv.put(name, "", ttl=ttl)

        assert lease.ttl == 300
        assert kv.time_to_live(name) > 200


@pytest.mark.parametrize("ttl", ["1m30", timedelta(0), "-5s", "-10", "", "nan"])
def test_a_wrong_ttl_of_a_lock_is_refused_at_once(node, ttl):
    with raftkv.connect(node) as kv, pytest.raises(raftkv.ConfigError, match="greater than 0"):
        kv.lock("deploy", ttl=ttl)


@pytest.mark.before_release
def test_a_mirror_has_the_type_of_its_codec(tmp_path):
    program = tmp_path / "typed.py"
    program.write_text(
        "from typing import Any, assert_type\n"
        "import raftkv, raftkv.aio\n"
        "async def use(kv: raftkv.Client, akv: raftkv.aio.AsyncClient, plain: raftkv.Mirror) -> None:\n"
        "    assert_type(kv.mirror('a/'), raftkv.Mirror[str])\n"
        "    assert_type(kv.mirror('a/', codec=int)['n'], int)\n"
        "    assert_type(kv.mirror('a/', codec='bytes').get('n'), bytes | None)\n"
        "    assert_type(kv.mirror('a/', codec='json')['n'], Any)\n"
        "    assert_type((await akv.mirror('a/', codec=float, timeout='5s')).copy(), dict[str, float])\n"
        "    assert_type(plain['n'], Any)\n"
    )

    done = subprocess.run(
        [sys.executable, "-m", "mypy", program], cwd=ROOT, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout
    assert typing.get_args(raftkv.Mirror[int]) == (int,)
