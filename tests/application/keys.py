"""The features that write, read and watch keys. Each function returns the steps that one client repeats."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from operator import attrgetter

from raftkv import Compacted, RequestError
from raftkv.aio import AsyncClient
from raftkv.pb import paths
from tests.application.context import OUTAGES, Context, Step, call, together
from tests.application.history import WATCH_RULE, require

READ_RULE = "a read equals the history"
FRESH_RULE = "a read sees every acknowledged write"
GROUPS = ("items/a/", "items/b/", "items/c/")
NAMES = (*"0123456789", "long" * 130, "long" * 130 + "er", "long" * 300)
"""LMDB cannot index the last three by themselves."""
ORDERS = ("key", "create_revision", "mod_revision", "version", "value")


def _names(run: Context, count: int) -> list[str]:
    group = run.rng.choice(GROUPS)
    return [
        group + name for name in run.rng.sample(NAMES if "long keys" in run.setting.features else NAMES[:10], count)
    ]


@contextmanager
def _unless_compacted(run: Context, revision: int) -> Iterator[None]:
    try:
        yield
    except Compacted:
        require(revision < run.compacted, "only a compaction removes history", revision, run.compacted)


def writes(run: Context, kv: AsyncClient) -> list[Step]:
    history = run.history

    async def put(name: str, has_previous: bool) -> None:
        value = run.unique() + "." * run.rng.choice((0, 0, 0, 50, 3000))
        done = await run.write(value, kv.put(run.key(name), value, previous=has_previous))
        if has_previous:
            found = run.whole([done.previous]) or [None]
            run.expect(READ_RULE, found, lambda: [history.get(run.stored(name), done.revision - 1)])

    async def get(name: str) -> None:
        floor, key = run.acknowledged, run.stored(name)
        (found,) = run.whole([await run.rng.choice(run.clients).get(run.key(name))]) or [None]
        run.expect(
            FRESH_RULE, True, lambda: any(history.get(key, at) == found for at in range(floor, history.revision + 1))
        )

    async def put_and_get() -> None:
        names, has_previous = _names(run, run.rng.choice((1, 1, 3, 9))), run.rng.random() < 0.3
        await together(put(name, has_previous) for name in names)
        await get(names[0])

    async def delete() -> None:
        await run.pause(4.0)
        prefix = run.rng.choice((*GROUPS, *_names(run, 3)))
        done = await kv.delete(prefix=run.key(prefix), previous=run.rng.random() < 0.5)
        before = done.revision - bool(done.deleted)
        run.expect(READ_RULE, done.deleted, lambda: len(history.range(run.stored(prefix), before)))
        run.expect(READ_RULE, [], lambda: history.range(run.stored(prefix), done.revision))
        if done.previous:
            run.expect(READ_RULE, run.whole(done.previous), lambda: history.range(run.stored(prefix), before))

    return [put_and_get, delete]


def transactions(run: Context, kv: AsyncClient) -> list[Step]:
    history, rule, accounts = run.history, "a transaction is atomic", run.stored("accounts/")

    async def swap() -> None:
        (name,), value = _names(run, 1), run.unique()
        key, field = run.key(name), run.rng.choice(("version", "mod_revision", "create_revision", "value"))
        other = run.rng.choice([group for group in GROUPS if not name.startswith(group)])
        old = await kv.get(key)
        condition = getattr(kv[key], field) == getattr(old, field) if old else kv[key].missing
        put, listing = kv.op.put(key, value), kv.op.range(prefix=run.key("items/"))
        changes = run.rng.choice(([put], [kv.op.txn(kv.txn().then(put))], [kv.op.delete(prefix=run.key(other)), put]))
        await run.pause(0.3)
        done = await run.write(value, kv.txn().when(condition).then(*changes, listing).otherwise(listing).commit())

        def is_unchanged() -> bool:
            before = history.get(run.stored(name), done.revision - done.succeeded)
            return getattr(before, field, None) == getattr(old, field, None)

        run.expect(rule, done.succeeded, is_unchanged)
        run.expect(
            rule, run.whole(done.responses[-1].items), lambda: history.range(run.stored("items/"), done.revision)
        )

    async def move_one(attempt) -> None:
        for name, change in zip(run.rng.sample("abc", 2), (1, -1), strict=True):
            old = await attempt.get(run.key(f"accounts/{name}"))
            attempt.put(run.key(f"accounts/{name}"), (old.json() if old else 0) + change)

    async def transfer() -> None:
        await kv.transact(move_one)

    async def take_or_leave(attempt) -> None:
        if await attempt.get(run.key("seat")):
            attempt.delete(run.key("seat"))
        else:
            attempt.put(run.key("seat"), "taken")

    async def contest() -> None:
        """All clients at once change a key that comes and goes."""
        await run.pause(6.0)
        await together(client.transact(take_or_leave) for client in run.clients)

    def check_seat() -> None:
        for event in history.events(run.stored("seat")):
            require(event.item.version <= 1, rule, "a taken seat is taken again", event)

    def check_sums() -> None:
        for event in history.events(accounts):
            items = history.range(accounts, event.item.mod_revision)
            require(sum(item.json() for item in items) == 0, rule, items)

    run.checks += [check_sums, check_seat]
    return [swap, transfer, contest]


def counters(run: Context, kv: AsyncClient) -> list[Step]:
    name, possible = f"counters/{run.unique()}", {0}
    unknown: list[int] = []

    async def increment() -> None:
        nonlocal possible
        by = run.rng.choice((1, 2, -2))
        try:
            number = await kv.increment(run.key(name), by, least=0)
        except RequestError:
            unknown.append(by)
            raise
        for late in unknown:
            possible |= {one + late for one in possible}
        results = {one + by if one + by >= 0 else None for one in possible}
        require(number in results, "an increment is applied once, within its bounds", possible, by, number)
        possible = possible if number is None else {number}

    return [increment]


def listings(run: Context, kv: AsyncClient) -> list[Step]:
    history, rng = run.history, run.rng

    async def list_now() -> None:
        prefix, floor = rng.choice(("items/", *GROUPS)), run.acknowledged
        sort, limit = rng.choice(("key", "key", "create_revision", *ORDERS)), rng.choice((None, None, 1, 5))
        is_descending, order = rng.random() < 0.3, attrgetter(sort)
        listing = kv.range(prefix=run.key(prefix), sort=sort, descending=is_descending, limit=limit)
        with _unless_compacted(run, floor):
            found = run.whole([item async for item in listing])
            at = listing.revision
            require(at >= floor, FRESH_RULE, at, floor)
            run.expect(READ_RULE, found, lambda: [history.get(item.key, at) for item in found])
            run.expect(
                READ_RULE,
                list(map(order, found)),
                lambda: sorted(map(order, history.range(run.stored(prefix), at)), reverse=is_descending)[:limit],
            )

    async def list_earlier() -> None:
        at, names = max(history.first, run.acknowledged - rng.choice((0, 5, 50))), _names(run, 6)
        with _unless_compacted(run, at):
            count = await kv.count(prefix=run.key(""), revision=at)
            run.expect(READ_RULE, count, lambda: len(history.range(run.stored(""), at)))
            keys = run.whole([item async for item in kv.range(prefix=run.key("items/"), revision=at, keys_only=True)])
            run.expect(
                READ_RULE,
                [one.key for one in keys],
                lambda: [one.key for one in history.range(run.stored("items/"), at)],
            )
            found = run.whole((await kv.get_many(map(run.key, names), revision=at)).values())
            run.expect(READ_RULE, found, lambda: [one for name in names if (one := history.get(run.stored(name), at))])

    async def list_unary() -> None:
        """Read a head or a count as etcd's clients do. The second call can use the blocks that the first has left."""
        for limit in (1, rng.choice((0, 0, 2, 5))):
            with suppress(*OUTAGES):
                await read_head(limit)

    async def read_head(limit: int) -> None:
        start, floor = run.key("items/").encode(), run.acknowledged
        with _unless_compacted(run, floor):
            head = await call(
                kv, paths.RANGE, key=start, range_end=start[:-1] + b"0", limit=limit, count_only=not limit
            )
            require(head.header.revision >= floor, FRESH_RULE, head, floor)
            items = partial(history.range, run.stored("items/"), head.header.revision)
            run.expect(READ_RULE, head.count, lambda: len(items()))
            run.expect(READ_RULE, [one.value for one in head.kvs], lambda: [one.value for one in items()[:limit]])

    return [list_now, list_earlier, list_unary]


def watches(run: Context, kv: AsyncClient) -> list[Step]:
    history, rng = run.history, run.rng

    async def mark(prefix: str) -> int:
        value = run.unique()
        return (await run.write(value, kv.put(run.key(f"{prefix}mark"), value))).revision

    async def resume() -> None:
        """Watch from an earlier revision up to a new write."""
        prefix, only = rng.choice(("", "items/", "rare/", "rare/", *GROUPS)), rng.choice((None, None, "put"))
        first, events = max(history.first + 1, run.acknowledged - rng.choice((0, 20, 150))), []
        has_previous = rng.random() < 0.5
        with _unless_compacted(run, first):
            async with kv.watch(prefix=run.key(prefix), revision=first, only=only, previous=has_previous) as watch:
                await run.pause(3.0)
                last = await mark(prefix)
                if rng.random() < 0.3:
                    await watch.request_progress()
                while watch.revision < last:
                    events += await watch.next()
                last = watch.revision
            run.expect(
                WATCH_RULE,
                run.whole(event.item for event in events),
                lambda: [
                    one.item for one in history.events(run.stored(prefix), first, last) if only in (None, one.kind)
                ],
            )
            kept = max(first, run.compacted + 1)  # A compaction removes the previous values of its own revision.
            if has_previous and not only:
                run.expect(
                    WATCH_RULE,
                    run.whole(event.previous for event in events if event.item.mod_revision >= kept),
                    lambda: [one.previous for one in history.events(run.stored(prefix), kept, last) if one.previous],
                )

    async def mirror() -> None:
        prefix = rng.choice(GROUPS)
        async with await kv.mirror(run.key(prefix)) as values:
            await run.pause(5.0)
            await values.wait(revision=await mark(prefix))
            at = values.revision
            run.expect(
                WATCH_RULE,
                sorted(values.values()),
                lambda: sorted(one.text for one in history.range(run.stored(prefix), at)),
            )

    return [resume, mirror]


def late_follows(run: Context, kv: AsyncClient) -> list[Step]:
    async def follow_late() -> None:
        """Read on only after the faults. If they have included a compaction, the differences replace the events."""
        await run.pause(4.0)
        async with kv.follow(prefix=run.key("items/")) as changes:
            events = list(await changes.next())
            await run.is_over.wait()
            last = (await kv.put(run.key("items/mark"), run.unique())).revision
            while changes.revision < last:
                events += await changes.next()
        latest = {event.key: event.item for event in events}
        found = run.whole(item for _, item in sorted(latest.items()) if item.version)
        run.expect(WATCH_RULE, found, lambda: run.history.range(run.stored("items/"), changes.revision))

    return [follow_late]
