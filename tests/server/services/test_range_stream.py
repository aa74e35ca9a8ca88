"""RangeStream: merged, its messages are the response of Range, whatever happens between two of them.

The fixture `alone` is a cluster of one node, and `api` a client of it.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, closing
from pathlib import Path

import grpc
import pytest

from raftkv.errors import Compacted, InvalidArgument, PermissionDenied, RequestError, Unimplemented
from raftkv.pb import paths, store_pb2
from raftkv.pb import rpc_pb2 as rpc
from raftkv.server.calls.context import Context
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.responses import header
from raftkv.server.services.range_stream import RangeStreamService
from raftkv.state.auth import ANONYMOUS, THE_NODE, Caller
from tests.node.support import TIMEOUT_S, Member, commands, member
from tests.server.grpc_api import Api
from tests.server.process import ServerProcess
from tests.state.auth.support import READ_WRITE, changes_adding_user, changes_enabling_auth
from tests.state.machine.support import compact, delete, put

GRPC_BYTES_MAX = 4 << 20
"""The largest message that gRPC's clients take by default."""
ALL = rpc.RangeRequest(key=b"\0", range_end=b"\0")


@pytest.fixture
async def one(tmp_path: Path) -> AsyncIterator[Member]:
    async with member(tmp_path) as this:
        this.campaign()
        yield await this.leads()


async def submit(one: Member, *several: store_pb2.Command) -> None:
    for answer in await one.node.submit(commands(*several), len(several), caller=THE_NODE, timeout_s=TIMEOUT_S):
        assert not isinstance(answer, RequestError), answer


async def fill(one: Member, *, keys: int, value_bytes: int) -> None:
    for first in range(0, keys, 50):
        await submit(
            one, *(put(b"k%05d" % number, b"v" * value_bytes) for number in range(first, min(keys, first + 50)))
        )


def stream(one: Member, request: rpc.RangeRequest, caller: Caller = ANONYMOUS) -> AsyncGenerator[bytes, None]:
    copy = rpc.RangeRequest.FromString(request.SerializeToString())
    return RangeStreamService(one.node, LongReadLimit()).range_stream(copy, Context(caller, TIMEOUT_S))


async def response_of_range(one: Member, request: rpc.RangeRequest) -> rpc.RangeResponse:
    response = await one.node.read(lambda machine: machine.range(request), timeout_s=TIMEOUT_S)
    response.header.CopyFrom(header(one.node, response.header.revision))
    return response


async def merged(messages: AsyncIterator[bytes]) -> tuple[rpc.RangeResponse, list[int]]:
    """All messages as one response, and the size of each. Only the last one has a header, `more` and `count`."""
    whole, sizes = rpc.RangeResponse(), []
    async for raw in messages:
        assert not whole.HasField("header"), "a message after the last one"
        part = rpc.RangeStreamResponse.FromString(raw).range_response
        assert part.HasField("header") or (part.kvs and not part.more and not part.count)
        whole.MergeFrom(part)
        sizes.append(len(raw))
    return whole, sizes


@pytest.mark.long
async def test_a_merged_stream_equals_range_while_keys_are_written(one: Member) -> None:
    chance = random.Random(37)
    await fill(one, keys=1500, value_bytes=1000)
    revision = one.machine.revision
    for _ in range(30):
        first, last = sorted(chance.sample(range(1600), 2))
        request = rpc.RangeRequest(
            key=b"k%05d" % first,
            range_end=chance.choice([b"", b"\0", b"k%05d" % last, b"l"]),
            limit=chance.choice([0, 0, 1, last - first, 700, 5000]),
            revision=chance.choice([0, 0, revision, revision - 300]),
            keys_only=chance.random() < 0.2,
            count_only=chance.random() < 0.2,
            serializable=chance.random() < 0.5,
            sort_order=chance.choice([rpc.RangeRequest.NONE, rpc.RangeRequest.ASCEND]),
        )
        expected = await response_of_range(one, request)

        async def changed_between_messages(request: rpc.RangeRequest = request) -> AsyncIterator[bytes]:
            async with aclosing(stream(one, request)) as messages:
                async for message in messages:
                    yield message
                    number = chance.randrange(1600)
                    await submit(one, put(b"k%05d" % number, b"new" * 300), delete(b"k%05d" % ((number * 7) % 1600)))

        assert (await merged(changed_between_messages()))[0] == expected, request


async def test_the_header_is_in_the_last_message_wherever_a_step_ends(
    one: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill(one, keys=250, value_bytes=10)
    monkeypatch.setattr("raftkv.server.calls.ranges.SLICES_AT_ONCE", 1)
    monkeypatch.setattr("raftkv.server.services.range_stream.MESSAGE_BYTES_MIN", 1)

    whole, _ = await merged(stream(one, ALL))

    assert len(whole.kvs) == whole.count == 250


@pytest.mark.long
def test_messages_with_only_keys_stay_below_the_limit_of_grpc(alone: ServerProcess) -> None:
    with closing(Api(alone.endpoint)) as api:
        for number in range(5):
            assert isinstance(api.put(b"huge/%d" % number + bytes(1_400_000), b""), rpc.PutResponse)
        request = rpc.RangeRequest(key=b"huge/", range_end=b"huge0", keys_only=True)

        sizes = [len(raw) for raw in api.channel.unary_stream(paths.RANGE_STREAM)(request.SerializeToString())]

    assert max(sizes) < GRPC_BYTES_MAX < sum(sizes)


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(4))
async def test_a_random_stream_equals_range_or_ends_because_of_a_compaction(one: Member, seed: int) -> None:
    """Keys and values have any size. Between two messages, clients write, delete and compact."""
    chance = random.Random(seed)
    keys = [chance.randbytes(chance.choice([1, 2, 8, 60, 500])) for _ in range(600)]

    def change() -> store_pb2.Command:
        value = bytes(chance.choice([0, 10, 3000, 3000, 20_000]))
        return delete(chance.choice(keys)) if chance.random() < 0.2 else put(chance.choice(keys), value)

    for _ in range(20):
        await submit(one, *(change() for _ in range(60)))
    endings = []
    # The number of messages depends on the speed of the host, so the seed does not decide how a stream ends.
    while len(endings) < 15 or len(set(endings)) < 2:
        assert len(endings) < 500, f"every stream ended as {endings[0]}"
        first, last = sorted(chance.sample(keys, 2))
        request = rpc.RangeRequest(
            key=chance.choice([b"\0", first]),
            range_end=chance.choice([b"\0", last]),
            limit=chance.choice([0, 0, 1, 100, 400]),
            revision=chance.randint(max(1, one.machine.compact_revision), one.machine.revision),
            keys_only=chance.random() < 0.2,
        )
        expected = await response_of_range(one, request)
        whole = rpc.RangeResponse()
        try:
            async with aclosing(stream(one, request)) as messages:
                async for raw in messages:
                    whole.MergeFrom(rpc.RangeStreamResponse.FromString(raw).range_response)
                    await submit(one, change(), change())
                    lowest = max(one.machine.compact_revision + 1, request.revision - 20)
                    if chance.random() < 0.2 and lowest <= one.machine.revision:
                        await submit(one, compact(chance.randint(lowest, one.machine.revision)))
        except Compacted:
            endings.append("compacted")
            assert one.machine.compact_revision > request.revision
            assert list(whole.kvs) == list(expected.kvs[: len(whole.kvs)])
        else:
            endings.append("complete")
            assert whole == expected, request


@pytest.mark.long
async def test_messages_are_bounded_in_bytes_for_short_long_and_cached_values(one: Member) -> None:
    await fill(one, keys=2000, value_bytes=2000)
    await submit(one, *(put(b"large%d" % number, b"v" * (3 << 19)) for number in range(4)))

    for _ in range(3):  # The second and third time, the store joins what it has kept of the first.
        whole, sizes = await merged(stream(one, ALL))

        assert len(whole.kvs) == whole.count == 2004
        assert max(sizes) < GRPC_BYTES_MAX
        assert len(sizes) > 8


async def test_a_stream_whose_revision_is_compacted_ends_with_out_of_range(one: Member) -> None:
    await fill(one, keys=1500, value_bytes=1000)
    async with aclosing(stream(one, ALL)) as messages:
        assert rpc.RangeStreamResponse.FromString(await anext(messages)).range_response.kvs
        await submit(one, put(b"k", b"later"))
        await submit(one, compact(one.machine.revision))

        with pytest.raises(Compacted, match=r"^etcdserver: mvcc: required revision has been compacted$"):
            await merged(messages)


async def test_an_abandoned_stream_does_not_keep_old_revisions(one: Member) -> None:
    await fill(one, keys=1500, value_bytes=1000)
    async with aclosing(stream(one, ALL)) as messages:
        await anext(messages)
        await submit(one, put(b"k00000", b"later"))
        await submit(one, compact(one.machine.revision))

    async with asyncio.timeout(TIMEOUT_S):
        await one.node.compacted(timeout_s=TIMEOUT_S)
        compacted, removed = await one.node.read(
            lambda machine: (machine.compact_revision, machine._store.compactor.removable_revision), timeout_s=TIMEOUT_S
        )
    assert removed == compacted


async def test_a_stream_needs_the_permission_for_its_range_until_its_end(one: Member) -> None:
    await fill(one, keys=1500, value_bytes=1000)
    changes = (*changes_adding_user("bob", (b"k", b"l", READ_WRITE)), *changes_enabling_auth())
    await submit(one, *(store_pb2.Command(auth=change) for change in changes))
    bob, request = Caller("bob", one.machine.records.users.revision), rpc.RangeRequest(key=b"k", range_end=b"l")
    with pytest.raises(PermissionDenied):
        await merged(stream(one, ALL, bob))
    whole, _ = await merged(stream(one, request, bob))
    assert whole.count == 1500

    async with aclosing(stream(one, request, bob)) as messages:
        await anext(messages)
        await submit(one, *(store_pb2.Command(auth=change) for change in changes_adding_user("eve")))

        with pytest.raises(InvalidArgument, match=r"^etcdserver: revision of auth store is old$"):
            await merged(messages)


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"key": b""}, InvalidArgument, "key is not provided"),
        ({"sort_order": 9}, InvalidArgument, "invalid sort option"),
        ({"sort_order": rpc.RangeRequest.DESCEND}, Unimplemented, "RangeStream does not support custom sort orders"),
        (
            {"sort_order": rpc.RangeRequest.ASCEND, "sort_target": rpc.RangeRequest.MOD},
            Unimplemented,
            "RangeStream does not support custom sort orders",
        ),
        ({"min_mod_revision": 1}, Unimplemented, "RangeStream does not support revision filters"),
        ({"max_create_revision": 1}, Unimplemented, "RangeStream does not support revision filters"),
    ],
)
async def test_a_stream_that_cannot_be_served_is_refused(
    one: Member, options: dict[str, object], error: type[RequestError], text: str
) -> None:
    request = rpc.RangeRequest(**{"key": b"a", "range_end": b"b", **options})  # type: ignore[arg-type]

    with pytest.raises(error, match=text):
        await merged(stream(one, request))


@pytest.mark.long
@pytest.mark.parametrize(("keys", "limit"), [(3, 0), (1500, 0), (1500, 1400)])
async def test_a_stream_with_only_a_sort_target_is_sorted_like_range(one: Member, keys: int, limit: int) -> None:
    await fill(one, keys=keys, value_bytes=3000)
    await submit(one, put(b"k00000", b"written last"))
    for target in ("MOD", "VERSION", "VALUE"):
        request = rpc.RangeRequest(key=b"k", range_end=b"l", sort_target=target, limit=limit)

        whole, sizes = await merged(stream(one, request))

        assert whole == await response_of_range(one, request)
        assert whole.kvs[0].key == b"k00001"
        assert max(sizes) < GRPC_BYTES_MAX


@pytest.mark.long
def test_a_grpc_client_reads_a_long_range_as_a_stream(alone: ServerProcess, api: Api) -> None:
    for number in range(6):
        api.put(b"stream/%d" % number, b"v" * 1_500_000)
    request = rpc.RangeRequest(key=b"stream/", range_end=b"stream0")
    with grpc.insecure_channel(alone.endpoint) as channel:  # With gRPC's own limits.
        call = channel.unary_stream(
            paths.RANGE_STREAM,
            request_serializer=rpc.RangeRequest.SerializeToString,
            response_deserializer=rpc.RangeStreamResponse.FromString,
        )
        whole = rpc.RangeResponse()
        for message in call(request, timeout=TIMEOUT_S):
            whole.MergeFrom(message.range_response)

    assert whole == api.kv(request)
