"""The rows of both Python clients for keys, transactions, watches and the cluster."""

from __future__ import annotations

import io
from contextlib import suppress

import raftkv
import raftkv.aio
from benchmarks.interfaces.either_client import Client, connect_like, done, entered, listed
from benchmarks.interfaces.trial import PYTHON, TTL_S, Neighbour, Rows, Trial
from raftkv.lab.cluster.ports import hold_ports, port_of

rows = Rows(*PYTHON)


@rows.add("Client.close")
async def connect(t: Trial, kv: Client) -> None:
    for key in t.calls():
        other = connect_like(kv, t.node.endpoint)
        await done(other.get(key))
        await done(other.close())


@rows.add(like=Neighbour("connect"))
async def connect_discovering(t: Trial, kv: Client) -> None:
    for key in t.calls():
        async with entered(connect_like(kv, t.node.endpoint, discover=True)) as other:
            await done(other.get(key))


@rows.add("Client.put")
async def put(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        await done(kv.put(key, t.value, previous=t.options.previous))


@rows.add("Client.put")
async def put_ttl(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill(ttl=TTL_S)):
        await done(kv.put(key, t.value, ttl=TTL_S))


@rows.add("Client.put_many")
async def put_many(t: Trial, kv: Client) -> None:
    for keys in t.passes(t.new_keys):
        await done(kv.put_many(dict.fromkeys(keys, t.value)))


@rows.add("Client.create")
async def create(t: Trial, kv: Client) -> None:
    for key in t.calls():
        assert await done(kv.create(key, t.value))


@rows.add("Client.replace")
async def replace(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        assert await done(kv.replace(key, "new", old=t.value))


@rows.add("Client.increment")
async def increment(t: Trial, kv: Client) -> None:
    for key in t.calls():
        await done(kv.increment(key))


@rows.add("Client.expire")
async def expire(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        assert await done(kv.expire(key, TTL_S))


@rows.add("Client.time_to_live")
async def time_to_live(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill(ttl=TTL_S)):
        assert await done(kv.time_to_live(key))


@rows.add("Client.get")
async def get(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        assert await done(kv.get(key, serializable=t.options.serializable))


@rows.add("Client.require", "KeyValue.json")
async def require(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        (await done(kv.require(key, serializable=t.options.serializable))).json()


@rows.add("Client.exists")
async def exists(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        assert await done(kv.exists(key))


@rows.add("Client.get_many")
async def get_many(t: Trial, kv: Client) -> None:
    keys = t.fill()
    for _ in t.passes():
        assert len(await done(kv.get_many(keys))) == t.size


@rows.add("Client.range")
async def get_prefix(t: Trial, kv: Client) -> None:
    t.fill()
    options = {name: getattr(t.options, name) for name in ("sort", "descending", "keys_only", "serializable")}
    for _ in t.passes():
        assert len(await listed(kv.range(prefix=t.prefix, **options))) == t.size


@rows.add("Client.range")
async def get_page(t: Trial, kv: Client) -> None:
    t.fill()
    for _ in t.calls():
        assert await listed(kv.range(prefix=t.prefix, limit=10))


@rows.add("Client.count")
async def count(t: Trial, kv: Client) -> None:
    t.fill()
    for _ in t.passes():
        assert await done(kv.count(prefix=t.prefix)) == t.size


@rows.add("Client.delete")
async def delete(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        assert (await done(kv.delete(key, previous=t.options.previous))).deleted


@rows.add("Client.delete")
async def delete_prefix(t: Trial, kv: Client) -> None:
    for _ in t.passes(t.fill):
        assert (await done(kv.delete(prefix=t.prefix, previous=t.options.previous))).deleted == t.size


@rows.add("Client.txn", "Txn.when", "Txn.then", "Txn.otherwise", "Txn.commit", "Operations.put", "Operations.get")
async def txn(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        swap = kv.txn().when(kv[key].version == 1).then(kv.op.put(key, t.value)).otherwise(kv.op.get(key))
        assert (await done(swap.commit())).succeeded


@rows.add("Operations.put", like=Neighbour("txn"))
async def txn_ttl(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill(ttl=TTL_S)):
        swap = kv.txn().when(kv[key].version == 1).then(kv.op.put(key, t.value, ttl=TTL_S))
        assert (await done(swap.commit())).succeeded


@rows.add("Operations.txn", "Operations.increment", "Operations.delete", "Operations.range")
async def nested_txn(t: Trial, kv: Client) -> None:
    for key in t.calls(t.fill()):
        inner = kv.txn().when(kv[key].exists).then(kv.op.delete(key), kv.op.range(prefix=key))
        await done(kv.txn().then(kv.op.increment(t.prefix), kv.op.txn(inner)).commit())


@rows.add("Client.transact", "Attempt.get", "Attempt.require", "Attempt.put", "Attempt.delete")
async def transact(t: Trial, kv: Client) -> None:
    def move(attempt: raftkv.Attempt) -> None:
        attempt.get(key + "/moved")
        attempt.put(key + "/moved", attempt.require(key).value)
        attempt.delete(key)

    async def move_async(attempt: raftkv.aio.AsyncAttempt) -> None:
        await attempt.get(key + "/moved")
        attempt.put(key + "/moved", (await attempt.require(key)).value)
        attempt.delete(key)

    for key in t.calls(t.fill()):  # noqa: B007 - the functions above read it
        await done(kv.transact(move if isinstance(kv, raftkv.Client) else move_async))


@rows.add("Attempt.add_job")
async def transact_with_job(t: Trial, kv: Client) -> None:
    queue = kv.queue(t.prefix + "jobs")
    for _ in t.calls(range(t.size)):
        await done(kv.transact(lambda attempt: attempt.add_job(queue, t.value)))


@rows.add("Client.history", like=Neighbour("watch-history"))
async def key_history(t: Trial, kv: Client) -> None:
    key = t.key()
    for _ in range(t.size):
        t.node.kv.put(key, t.value)
    for _ in t.passes():
        assert len(await done(kv.history(key))) == t.size


@rows.add("Client.watch", "Watch.next")
async def watch_history(t: Trial, kv: Client) -> None:
    revision = t.revision() + 1
    t.fill()
    for _ in t.passes():
        async with entered(kv.watch(prefix=t.prefix, revision=revision, previous=t.options.previous)) as events:
            seen_count = 0
            while seen_count < t.size:
                seen_count += len(await done(events.next()))


@rows.add("Watch.close", "WatchEvent.json")
async def watch_beside_watches(t: Trial, kv: Client) -> None:
    others = [kv.watch(key, progress=True) for key in t.new_keys()]
    for other in others:
        await done(other.__enter__() if isinstance(kv, raftkv.Client) else other.__aenter__())
    for key in t.calls():
        events = kv.watch(key)
        await done(kv.put(key, t.value))
        (await done(events.next())).events[0].json()
        await done(events.close())


@rows.add("Watch.request_progress")
async def watch_progress(t: Trial, kv: Client) -> None:
    async with entered(kv.watch(prefix=t.prefix, progress=True)) as events:
        for _ in t.calls():
            await done(events.request_progress())
            await done(events.next())


@rows.add("Client.follow", "Follow.close")
async def follow(t: Trial, kv: Client) -> None:
    t.fill()
    for _ in t.passes():
        batches = kv.follow(prefix=t.prefix)
        assert len(await done(batches.next())) == t.size
        await done(batches.close())


@rows.add("Follow.next")
async def follow_change(t: Trial, kv: Client) -> None:
    keys = t.fill()
    async with entered(kv.follow(prefix=t.prefix)) as batches:
        await done(batches.next())
        for key in t.calls(keys):
            await done(kv.put(key, "new"))
            await done(batches.next())


@rows.add("Client.mirror", "Mirror.copy", "Mirror.items", "Mirror.keys", "Mirror.values", "Mirror.close")
async def mirror(t: Trial, kv: Client) -> None:
    t.fill()
    for _ in t.passes():
        local = await done(kv.mirror(t.prefix, codec="json"))
        assert {len(list(view)) for view in (local.copy(), local.items(), local.keys(), local.values())} == {t.size}
        await done(local.close())


@rows.add("Mirror.wait", "Mirror.get")
async def mirror_change(t: Trial, kv: Client) -> None:
    keys = t.fill()
    async with entered(await done(kv.mirror(t.prefix))) as local:
        for key in t.calls(keys):
            await done(local.wait(revision=(await done(kv.put(key, "new"))).revision))
            assert local.get(key.removeprefix(t.prefix)) == "new"


@rows.add("Client.compact")
async def compact(t: Trial, kv: Client) -> None:
    for revision in t.passes(t.deleted_keys):
        await done(kv.compact(revision, physical=True))


@rows.add("Client.status")
async def status(t: Trial, kv: Client) -> None:
    for _ in t.calls():
        await done(kv.status())


@rows.add("Client.hash_kv")
async def hash_kv(t: Trial, kv: Client) -> None:
    for _ in t.passes():
        await done(kv.hash_kv())


@rows.add("Client.snapshot")
async def snapshot(t: Trial, kv: Client) -> None:
    for _ in t.passes():
        await done(kv.snapshot(io.BytesIO()))


@rows.add("Maintenance.snapshot", like=Neighbour("snapshot"))
async def maintenance_snapshot(t: Trial, kv: Client) -> None:
    for _ in t.passes():
        await done(kv.maintenance.snapshot(io.BytesIO()))


@rows.add("Maintenance.defragment")
async def defragment(t: Trial, kv: Client) -> None:
    for _ in t.passes():
        await done(kv.maintenance.defragment(t.node.endpoint))


@rows.add("Maintenance.alarms", "Maintenance.disarm")
async def alarms(t: Trial, kv: Client) -> None:
    for _ in t.calls():
        await done(kv.maintenance.alarms())
        await done(kv.maintenance.disarm())


@rows.add("Client.members")
async def members(t: Trial, kv: Client) -> None:
    for _ in t.calls():
        await done(kv.members(linearizable=not t.options.serializable))


@rows.add("Client.add_member", "Client.update_member", "Client.promote_member", "Client.remove_member")
async def change_members(t: Trial, kv: Client) -> None:
    """The learner does not run, so its promotion is refused."""
    with hold_ports(1)[0] as holder:
        url = f"http://127.0.0.1:{port_of(holder)}"
        for _ in t.rounds():
            with t.timed():
                learner = await done(kv.add_member(url, learner=True))
                await done(kv.update_member(learner.id, url))
                with suppress(raftkv.FailedPrecondition):
                    await done(kv.promote_member(learner.id))
                await done(kv.remove_member(learner.id))


@rows.add("Client.move_leader")
async def move_leader(t: Trial, kv: Client) -> None:
    """The target is the leader itself. `benchmarks.failover` measures a transfer."""
    leader = t.node.kv.status().leader
    for _ in t.calls():
        await done(kv.move_leader(leader, endpoint=t.node.endpoint))
