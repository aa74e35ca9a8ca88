"""Costly writes enter the log in turns. The state machines are held, so each test sees what one turn contains.

A write is *costly* if it might read many keys, and its *look* is the estimate of that cost. A *window* limits how many
txns may be in flight at their measured cost; see `raftkv.node.requests.measured_costs`.
`raftkv.node.requests.write_queue` defines *crowded*. The members run in this process. While `is_held` is set, a
member's log or applier (its state machine) is paused.
"""

import asyncio
import random
from contextlib import asynccontextmanager

import pytest

from raftkv.errors import Outcome, PermissionDenied, RequestError, ResourceExhausted
from raftkv.node.requests import cost_scheduler, measured_costs, write_queue
from raftkv.node.requests.cost_scheduler import ReadSets
from raftkv.pb.rpc_pb2 import Compare
from raftkv.pb.store_pb2 import Command
from raftkv.server.calls import validation
from raftkv.state.auth import ANONYMOUS, THE_NODE, Caller
from raftkv.state.auth.caller import ALWAYS_VALID
from raftkv.state.mvcc import commands as commands_module
from raftkv.state.mvcc import reading
from tests.node.support import NO_TICKS_CONFIG, TIMEOUT_S, commands, member, run_pending_callbacks
from tests.state.auth.support import READ, READ_WRITE, WRITE, changes_adding_user, changes_enabling_auth
from tests.state.lease.support import grant, revoke
from tests.state.machine.support import Clock, put

KEYS = 100
CPU_CLOCK = Clock()


def txn(name, keys=KEYS):
    """A txn that compares so many keys, and puts its name."""
    compare = {"key": b"s/000", "range_end": b"s/%03d" % keys, "target": "MOD", "result": "GREATER"}
    return Command(txn={"compare": [compare], "success": [{"request_put": {"key": name}}]})


def guarded(name, guard=b"guard"):
    """A txn that puts its name if `guard` does not exist, and otherwise lists all keys."""
    return Command(
        txn={
            "compare": [{"key": guard, "target": "VERSION", "version": 0}],
            "success": [{"request_put": {"key": name}}],
            "failure": [{"request_range": {"key": b"s/", "range_end": b"s0"}}],
        }
    )


def nested(name):
    return Command(txn={"success": [{"request_put": {"key": name}}, {"request_txn": guarded(name + b"+").txn}]})


def failing_early(name):
    command = txn(name)
    command.txn.compare.insert(0, Compare(key=b"guard", target="VERSION", result="GREATER"))
    return command


def failing_at_once(name):
    command = txn(name)
    command.txn.compare[0].result = Compare.LESS
    return command


def paging(name):
    page = {"key": b"s/%03d" % ((int(name) + 1) % KEYS), "range_end": b"s0", "limit": 1, "keys_only": True}
    return Command(txn={"success": [{"request_put": {"key": name}}, {"request_range": page}]})


class Writer:
    def __init__(self, only):
        self.only = only
        self.results = {}

    def send(self, connection, *several, timeout_s=TIMEOUT_S, caller=ANONYMOUS, **group):
        by_position = validation.joined([validation.check_built(one, THE_NODE) for one in several]).read_sets or {}
        return self.only.node.submit_then(
            commands(*several),
            len(several),
            lambda result: self.results.setdefault(name_of(several[0]), result),
            caller=caller,
            timeout_s=timeout_s,
            connection=connection,
            read_sets=ReadSets(by_position, **group) if by_position else None,
        )

    async def log(self):
        """Return the names of the proposed writes."""
        for _ in range(3):
            self.only.node._requests.tick(1)
            self.only.node.inbox.wake()
            await run_pending_callbacks()
        return [name_of(command) for batch in self.only.batches()[1:] for command in batch.commands]

    async def rounds(self):
        """Apply all writes, and return how many were in the log together in each round."""
        counts, applied_count = [], len(self.results)
        while count := len(await self.log()) - applied_count:
            counts.append(count)
            applied_count += count
            while len(self.results) < applied_count:
                self.only.applier.step()
                await run_pending_callbacks()
        return counts

    async def finish(self):
        self.only.applier.release()
        while not self.only.node.is_idle:
            await self.log()
        return await self.log()


def name_of(command):
    kind = command.WhichOneof("operation")
    return command.put.key or (command.txn.success[0].request_put.key if kind == "txn" else kind.encode())


@pytest.fixture(autouse=True)
def small_costs(monkeypatch):
    for name, cost in (("TURN_COST", KEYS), ("ALONE_COST", KEYS // 2), ("CHEAP_COST", 10), ("SHORT_ESTIMATE_COST", 30)):
        monkeypatch.setattr(cost_scheduler, name, cost)


def take_cpu_time(monkeypatch, cost, *, succeeded):
    """Let the txns with this outcome take the CPU time of so many keys."""
    apply = commands_module.txn_in_steps

    def timed(*arguments, **options):
        response = yield from apply(*arguments, **options)
        CPU_CLOCK.now_s += cost / measured_costs.COST_PER_S * (response.succeeded == succeeded)
        return response

    monkeypatch.setattr(commands_module, "txn_in_steps", timed)


@asynccontextmanager
async def writer_at(tmp_path, *, looks_at_once=True, user_changes=()):
    async with member(tmp_path, config=NO_TICKS_CONFIG, cpu_clock=CPU_CLOCK) as only:
        await only.leads()
        filling = [*(put(b"s/%03d" % one) for one in range(KEYS)), *(Command(auth=one) for one in user_changes)]
        await only.node.submit(commands(*filling), len(filling), caller=THE_NODE, timeout_s=TIMEOUT_S)
        only.applier.is_held = True
        if looks_at_once:
            only.applier.call = lambda job, done, **_: done(job(only.machine))
        yield Writer(only)


async def test_the_writes_of_others_wait_for_one_costly_write_of_a_burst(tmp_path):
    async with writer_at(tmp_path) as writer:
        for number in range(4):
            writer.send(f"burst {number}", txn(b"%d" % number))
        writer.send("other", put(b"put"))
        writer.send("other", txn(b"cheap", keys=3))

        assert await writer.log() == [b"0", b"put", b"cheap"]
        writer.only.applier.step()
        assert (await writer.log())[3:] == [b"1"]
        assert (await writer.finish())[4:] == [b"2", b"3"]


@pytest.mark.parametrize(("user", "has_look"), [("ann", True), ("bob", False), ("deleted", False)])
async def test_only_a_permitted_write_gets_a_look_and_needs_a_turn(tmp_path, user, has_look):
    """The wait for a turn would tell bob how many keys there are, and whether a comparison holds."""
    changes = [
        *changes_adding_user("ann", (b"a", b"z", READ_WRITE)),
        *changes_adding_user("bob", (b"a", b"c", READ_WRITE)),
        *changes_enabling_auth(),
    ]
    async with writer_at(tmp_path, user_changes=changes) as writer:
        writer.send("root", txn(b"running"), caller=Caller("root", ALWAYS_VALID))

        writer.send("other", txn(b"asked"), caller=Caller(user, ALWAYS_VALID))

        assert (b"asked" not in await writer.log()) == has_look
        await writer.finish()
        assert isinstance(writer.results[b"asked"][0], RequestError) != has_look


ALL = {"key": b"s/", "range_end": b"s0"}
LEASED = txn(b"asked")
LEASED.txn.success[0].request_put.lease = 7


@pytest.mark.parametrize(
    ("command", "kind", "has_foreign_key", "needs_turn"),
    [
        (Command(delete_range=ALL), WRITE, False, True),
        (Command(delete_range=ALL), READ, False, False),
        (Command(delete_range={**ALL, "prev_kv": True}), READ_WRITE, False, True),
        (Command(delete_range={**ALL, "prev_kv": True}), WRITE, False, False),
        (Command(put={"key": b"s/large", "prev_kv": True}), READ_WRITE, False, True),
        (Command(put={"key": b"s/large", "prev_kv": True}), WRITE, False, False),
        (Command(increment={"key": b"s/large"}), WRITE, False, False),
        (revoke(7), WRITE, False, True),
        (revoke(7), WRITE, True, False),
        (LEASED, READ_WRITE, False, True),
        (LEASED, READ_WRITE, True, False),
    ],
)
async def test_a_look_refuses_what_the_state_machine_refuses(
    tmp_path, monkeypatch, command, kind, has_foreign_key, needs_turn
):
    monkeypatch.setattr(cost_scheduler, "UNESTIMATED_READS_EACH_MAX", 0)
    changes = [*changes_adding_user("bob", (b"a", b"t", kind)), *changes_enabling_auth()]
    async with writer_at(tmp_path, user_changes=changes) as writer:
        root = Caller("root", ALWAYS_VALID)
        leased = [put(b"s/%03d" % one, lease=7) for one in range(KEYS)] + [put(b"z", lease=7)] * has_foreign_key
        writer.send("root", grant(7), put(b"s/large", bytes(100_000)), *leased, caller=root)
        await writer.finish()
        writer.only.applier.is_held = True
        writer.send("root", txn(b"running"), caller=root)

        writer.send("other", command, caller=Caller("bob", ALWAYS_VALID))

        assert (name_of(command) != (await writer.log())[-1]) == needs_turn
        await writer.finish()
        assert isinstance(writer.results[name_of(command)][0], PermissionDenied) != needs_turn


async def test_a_write_counts_as_costly_until_it_had_its_look(tmp_path):
    async with writer_at(tmp_path, looks_at_once=False) as writer:
        writer.send("a", txn(b"first", keys=1))
        writer.send("b", txn(b"second", keys=1))

        assert await writer.log() == [b"first"]
        assert await writer.finish() == [b"first", b"second"]


async def test_shorter_writes_share_a_turn_and_overtake_the_long_ones_of_others(tmp_path):
    async with writer_at(tmp_path) as writer:
        for number in range(3):
            writer.send(f"long {number}", txn(b"long"))
        for number in range(4):
            writer.send(f"short {number}", txn(b"short", keys=26))
        await writer.log()

        writer.only.applier.step()

        assert await writer.log() == [b"long", b"short", b"short", b"short"]


async def test_the_writes_of_a_connection_stay_in_order(tmp_path):
    async with writer_at(tmp_path) as writer:
        writer.send("own", txn(b"1"), put(b"2"), txn(b"3"))
        writer.send("own", put(b"4"))
        writer.send("own", txn(b"5", keys=1))

        assert await writer.log() == [b"1", b"2"]
        assert await writer.finish() == [b"1", b"2", b"3", b"4", b"5"]
        revisions = [answer.header.revision for answer in writer.results[b"1"]]
        assert revisions == [KEYS + 2, KEYS + 3, KEYS + 4]


async def test_a_cheap_write_does_not_wait_for_the_costly_ones_in_its_group(tmp_path):
    async with writer_at(tmp_path) as writer:
        connections = ["burst", "burst", "other"]
        writer.send("*", txn(b"1"), txn(b"2"), txn(b"cheap", keys=1), connection_of=connections.__getitem__)
        writer.send("*", put(b"put"))

        assert set(await writer.log()) == {b"1", b"cheap", b"put"}
        assert writer.only.node.write_queue.is_crowded


async def test_a_caller_that_gives_up_frees_its_turn(tmp_path):
    async with writer_at(tmp_path) as writer:
        writer.send("a", txn(b"running"))
        waiting = writer.send("b", txn(b"never"), txn(b"nor this"))
        writer.send("b", put(b"behind"))
        await writer.log()

        waiting.cancel()

        assert await writer.log() == [b"running", b"behind"]
        assert await writer.finish() == [b"running", b"behind"]


async def test_a_caller_that_has_left_a_group_frees_its_turn(tmp_path):
    async with writer_at(tmp_path) as writer:
        writer.send("*", txn(b"0"), txn(b"1"), txn(b"2"), connection_of=str, has_left=lambda position: position == 1)

        assert await writer.finish() == [b"0", b"2"]
        assert writer.results[b"0"][1].outcome is Outcome.NOT_APPLIED


async def test_a_proposed_write_keeps_its_turn_although_its_caller_has_given_up(tmp_path):
    async with writer_at(tmp_path) as writer:
        running = writer.send("a", txn(b"running"))
        writer.send("b", txn(b"next"))
        await writer.log()

        running.cancel()

        assert await writer.log() == [b"running"]
        assert await writer.finish() == [b"running", b"next"]


@pytest.mark.parametrize("end", ["timeout", "stop"])
async def test_each_command_of_a_batch_gets_its_own_outcome(tmp_path, end):
    async with writer_at(tmp_path) as writer:
        writer.send("a", txn(b"1"), txn(b"2"), txn(b"3"))
        await writer.log()
        writer.only.applier.step()
        await writer.log()

        if end == "stop":
            writer.only.node.stop()
        else:
            (slot,) = filter(None, writer.only.node._requests._deadlines._slots.values())
            (expire,) = slot.values()
            expire()

        applied, proposed, waiting = writer.results[b"1"]
        assert (applied.succeeded, proposed.outcome, waiting.outcome) == (True, Outcome.UNKNOWN, Outcome.NOT_APPLIED)


async def test_a_write_whose_turn_never_came_is_not_applied(tmp_path):
    async with writer_at(tmp_path) as writer:
        writer.send("a", txn(b"running"))
        writer.send("b", txn(b"late"), timeout_s=0.01)
        await asyncio.sleep(0.05)
        await run_pending_callbacks()

        assert writer.results[b"late"].outcome is Outcome.NOT_APPLIED
        assert await writer.finish() == [b"running"]


async def test_the_writes_that_wait_for_a_turn_are_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr(write_queue, "QUEUE_BYTES_MAX", 2 * len(commands(txn(b"0"))))
    async with writer_at(tmp_path) as writer:
        for number in range(4):
            writer.send("a", txn(b"%d" % number))
            await writer.log()

        assert {name: type(result) for name, result in writer.results.items()} == {b"3": ResourceExhausted}


@pytest.mark.parametrize("connections_count", [1, 40])
@pytest.mark.parametrize("kind", [guarded, nested, failing_early, failing_at_once, paging])
async def test_txns_that_keep_ending_early_soon_need_no_turns(tmp_path, monkeypatch, kind, connections_count):
    monkeypatch.setattr(reading, "SHORT_KEYS", 8)
    for name, cost in (("TURN_COST", 1000), ("CHEAP_COST", 20)):
        monkeypatch.setattr(cost_scheduler, name, cost)
    async with writer_at(tmp_path) as writer:
        writer.send("first count", paging(b"99"))
        await writer.rounds()
        for number in range(40):
            writer.send(str(number % connections_count), kind(b"%d" % number))

        rounds = await writer.rounds()

        assert (rounds[0], sum(rounds)) == (1, 40)
        assert len(rounds) <= 8


@pytest.mark.parametrize("kind", [guarded, nested, failing_early])
async def test_txns_take_turns_at_once_when_their_guard_has_changed(tmp_path, monkeypatch, kind):
    monkeypatch.setattr(cost_scheduler, "CHEAP_COST", 20)
    async with writer_at(tmp_path) as writer:
        for number in range(20):
            writer.send("a", kind(b"early %d" % number))
        writer.send("a", put(b"guard"))
        await writer.rounds()

        for number in range(6):
            writer.send(str(number), kind(b"%d" % number))

        assert await writer.rounds() == [1] * 6


@pytest.mark.parametrize(("cost", "together_max"), [(1, 11), (40, 2), (KEYS, 1)])
async def test_txns_are_charged_their_measured_cost_whatever_a_look_sees(tmp_path, monkeypatch, cost, together_max):
    take_cpu_time(monkeypatch, cost, succeeded=True)
    async with writer_at(tmp_path) as writer:
        for number in range(32):
            writer.send(str(number), guarded(b"%d" % number))

        assert max(await writer.rounds()) == together_max


async def test_a_group_of_txns_is_separated_if_its_measured_cost_exceeds_a_turn(tmp_path, monkeypatch):
    take_cpu_time(monkeypatch, 40, succeeded=True)
    async with writer_at(tmp_path) as writer:
        for number in range(20):
            writer.send(str(number), guarded(b"early %d" % number))
        await writer.rounds()

        writer.send("*", *(guarded(b"%d" % number) for number in range(4)), connection_of=str)

        assert (await writer.log())[20:] == [b"0", b"1"]


@pytest.mark.parametrize(("value_bytes", "together"), [(1, 6), (100_000, 1), (1 << 20, 1)])
async def test_a_response_that_has_exceeded_its_memory_closes_the_window(tmp_path, value_bytes, together):
    async with writer_at(tmp_path) as writer:
        writer.send("a", put(b"s/value", bytes(value_bytes)))
        for number in range(20):
            writer.send("a", guarded(b"early %d" % number))
        await writer.rounds()
        writer.send("other", txn(b"other guard"))
        writer.send("a", guarded(b"late", b"other guard"))
        await writer.rounds()

        for number in range(6):
            writer.send(str(number), guarded(b"%d" % number))

        assert (await writer.rounds())[0] == together


async def test_a_burst_that_swaps_one_key_takes_turns_although_each_txn_would_succeed_now(tmp_path, monkeypatch):
    take_cpu_time(monkeypatch, KEYS, succeeded=False)
    async with writer_at(tmp_path) as writer:
        writer.send("other", txn(b"running"))
        for number in range(10):
            swap = guarded(b"%d" % number)
            swap.txn.success.add(request_put={"key": b"guard"})
            writer.send(str(number), swap)

        rounds = await writer.rounds()

        assert (max(rounds), rounds[-5:], sum(rounds)) == (2, [1] * 5, 11)


@pytest.mark.parametrize("change", ["other keys", "the guard fails", "a swap", "a user", "a pause", "a costly one"])
async def test_an_open_window_serves_only_the_txns_that_go_on_as_before(tmp_path, monkeypatch, change):
    monkeypatch.setattr(measured_costs, "IDLE_S", 3600)
    take_cpu_time(monkeypatch, KEYS, succeeded=False)
    async with writer_at(tmp_path) as writer:
        for number in range(20):
            writer.send("a", guarded(b"early %d" % number))
        if change == "the guard fails":
            writer.send("a", put(b"guard"))
        await writer.rounds()
        if change == "a costly one":
            writer.send("a", put(b"other guard"), guarded(b"late", b"other guard"), guarded(b"later"))
            writer.results.update({b"late": None, b"later": None})
            await writer.finish()
            writer.only.applier.is_held = True
        for hours in (2, 4) if change == "a pause" else ():
            writer.only.node._requests._scheduler.tick(asyncio.get_running_loop().time() + 3600 * hours)
        burst = [guarded(b"%d" % number) for number in range(6)]
        for number, one in enumerate(burst):
            one.txn.failure[0].request_range.key += b"%03d" % number
            if change == "a swap":
                one.txn.success.add(request_put={"key": b"guard"})
            writer.send(str(number), one, caller=Caller(user="other") if change == "a user" else ANONYMOUS)

        assert (await writer.rounds())[0] == {"other keys": 6, "a costly one": 2}.get(change, 1)


@pytest.mark.parametrize("seed", range(8))
async def test_drawn_writes_are_applied_once_and_in_the_order_of_their_connection(tmp_path, seed):
    rng, sent, kept = random.Random(seed), [], []
    async with writer_at(tmp_path, looks_at_once=seed % 2 == 0) as writer:
        for _ in range(60):
            connection = rng.choice("abc")
            names = [b"%b%03d" % (connection.encode(), len(sent) + one) for one in range(rng.choice((1, 1, 4)))]
            several = [
                rng.choice((put(name), txn(name, rng.choice((1, 20, KEYS))), guarded(name), guarded(name, b"a020")))
                for name in names
            ]
            reply = writer.send(connection, *several)
            sent += names
            if rng.random() < 0.2:
                reply.cancel()
            else:
                kept += names
            if rng.random() < 0.3:
                await writer.log()
                if writer.only.applier.is_waiting:
                    writer.only.applier.step()

        log = await writer.finish()

        assert set(kept) <= set(log)
        assert sorted(log, key=lambda name: name[:1]) == sorted(set(log))
        assert not any(isinstance(one, RequestError) for answers in writer.results.values() for one in answers)
        assert writer.only.node.proposals_pending == 0
        assert not any(window.used for window in writer.only.node._requests._scheduler._windows._windows.values())
