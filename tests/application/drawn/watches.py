"""Opens many drawn watches on one stream, and compares all its responses with the history."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field

from raftkv import DeadlineExceeded
from raftkv.client.transport.interface import GrpcCall, GrpcChannel
from raftkv.errors import PERMISSION_DENIED
from raftkv.pb import mvcc_pb2, paths
from raftkv.pb import rpc_pb2 as rpc
from tests.application.context import Step
from tests.application.drawn.area import Area, usable
from tests.application.drawn.model import message_of
from tests.application.drawn.requests import Draw
from tests.application.drawn.rules import span_of
from tests.application.drawn.users import READ, Rights
from tests.application.history import WATCH_RULE, require

PROGRESS_RULE = "a progress response follows all events up to its revision, and no later one"
END_RULE = "a watch is refused or ended exactly if there is a reason"
ALL_WATCHES = -1
PAUSE_S = 1.5


def watches(area: Area) -> list[Step]:
    run = area.run

    async def watch_in_time(channel: GrpcChannel) -> None:
        try:
            async with asyncio.timeout(run.setting.timeout_s + PAUSE_S):
                await _watch(area, channel)
        except TimeoutError:
            require(not run.setting.is_calm, PROGRESS_RULE, "none has arrived")
            raise DeadlineExceeded("the watches have not caught up") from None

    async def watch_together() -> None:
        await area.on_connection(watch_in_time)

    return [watch_together]


def _draw_watches(area: Area) -> Iterator[rpc.WatchCreateRequest]:
    """Some watches share their keys, and some their start, as those of programs that resume together do."""
    rng, draw = area.run.rng, Draw(area)
    ranges = [Draw(area).keys(single=0.6) for _ in range(3)]
    starts = [0, *(draw.past() + 1 for _ in range(4))]
    for watch_id in range(1, 1 + rng.choice((1, 6, 12))):
        yield rpc.WatchCreateRequest(
            **rng.choice(ranges),
            **draw.flags(prev_kv=0.3, progress_notify=0.5, fragment=0.3),
            start_revision=rng.choice(starts),
            filters=rng.choice(([], [], [], ["NOPUT"], ["NODELETE"])),
            watch_id=watch_id,
        )


async def _watch(area: Area, channel: GrpcChannel) -> None:
    run, user = area.run, area.run.rng.choice(area.users)
    settled, record = user.settled, _Stream(area, list(_draw_watches(area)), run.surely_compacted)
    record.floor = await _catch_up(area, channel)
    call = usable(channel).begin(paths.WATCH, metadata=user.metadata)
    try:
        for request in record.requests:
            _say(call, create_request=request)
        _say(call, progress_request={})
        await run.pause(PAUSE_S)
        if run.rng.random() < 0.5:
            record.cancelled = run.rng.choice(record.requests).watch_id
            _say(call, cancel_request={"watch_id": record.cancelled})
        last = await _catch_up(area, channel)
        _say(call, progress_request={})
        while True:
            response = rpc.WatchResponse.FromString(await call.read())
            record.responses.append(response)
            if response.watch_id == ALL_WATCHES and not response.created and response.header.revision >= last:
                return
    finally:
        call.cancel()
        record.rights, record.compacted = user.versions[settled:], run.compacted
        run.checks.append(record.check)


def _say(call: GrpcCall, **request: object) -> None:
    call.send_message(rpc.WatchRequest(**request).SerializeToString())


async def _catch_up(area: Area, channel: GrpcChannel) -> int:
    """Wait until the member has all acknowledged writes, and return its revision."""
    request = rpc.RangeRequest(key=b"any").SerializeToString()
    raw = await usable(channel).ask(paths.RANGE, request, area.run.setting.timeout_s, metadata=area.users[0].metadata)
    return rpc.RangeResponse.FromString(raw).header.revision


@dataclass
class _Stream:
    """The messages of a stream, and the bounds of the store's state meanwhile."""

    area: Area
    requests: list[rpc.WatchCreateRequest]
    surely_compacted: int
    compacted: int = 0
    floor: int = 0
    rights: list[Rights] = field(default_factory=list)
    cancelled: int = 0
    responses: list[rpc.WatchResponse] = field(default_factory=list)

    def check(self) -> None:
        """Watches are created in the order of their requests."""
        positions = [position for position, response in enumerate(self.responses) if response.created]
        for request, position in zip(self.requests, positions, strict=False):
            created, *later = self.responses[position:]
            own = [one for one in later if one.watch_id in (request.watch_id, ALL_WATCHES) and not one.created]
            end = next((one for one in [created, *own] if one.canceled), None)
            if end is not None:
                self._check_end(request, end)
            if not created.canceled:
                self._check_start(request, created)
            count = 0 if created.canceled else len(own) if end is None else own.index(end)
            require(
                all(one is end or one.watch_id == ALL_WATCHES for one in own[count:]), END_RULE, request, own[count:]
            )
            self._check_events(request, request.start_revision or created.header.revision + 1, own[:count])

    def _span(self, request: rpc.WatchCreateRequest) -> tuple[bytes, bytes]:
        return span_of(request.key, request.range_end, self.area.namespace)

    def _check_start(self, request: rpc.WatchCreateRequest, created: rpc.WatchResponse) -> None:
        start, end = span = self._span(request)
        require(start < end and any(one.allow(READ, span) for one in self.rights), END_RULE, request, self.rights)
        require(created.watch_id == request.watch_id and created.header.revision >= self.floor, WATCH_RULE, created)

    def _check_end(self, request: rpc.WatchCreateRequest, response: rpc.WatchResponse) -> None:
        start, end = span = self._span(request)
        if response.compact_revision and not response.cancel_reason:
            has_reason = (request.start_revision or self.floor) <= response.compact_revision <= self.compacted
        elif PERMISSION_DENIED in response.cancel_reason:
            has_reason = not all(one.allow(READ, span) for one in self.rights)
        else:
            has_reason = start >= end if response.cancel_reason else request.watch_id == self.cancelled
        require(has_reason, END_RULE, request, response)

    def _check_events(self, request: rpc.WatchCreateRequest, first: int, responses: list[rpc.WatchResponse]) -> None:
        """Each response has all events since the last one, up to the end of a revision."""
        require(not responses or first >= self.surely_compacted, END_RULE, request, "is compacted")
        through, events = first - 1, []
        for response in responses:
            events += response.events
            if response.fragment:
                require(request.fragment, WATCH_RULE, request, "has got a fragment")
                continue
            last = events[-1].kv.mod_revision if events else response.header.revision
            found, expected = (
                list(map(self._comparable, one)) for one in (events, self._events(request, through + 1, last))
            )
            is_right = found == expected and through <= last <= response.header.revision
            require(is_right, WATCH_RULE if events else PROGRESS_RULE, request, through, response, expected)
            through, events = last, []

    def _events(self, request: rpc.WatchCreateRequest, first: int, last: int) -> Iterator[mvcc_pb2.Event]:
        (start, end), namespace = self._span(request), self.area.namespace
        for event in self.area.run.history.events(b"", first, last):
            if start <= event.key < end and getattr(request, f"NO{event.kind.upper()}") not in request.filters:
                previous = message_of(event.previous, namespace) if event.previous and request.prev_kv else None
                yield mvcc_pb2.Event(type=event.kind.upper(), kv=message_of(event.item, namespace), prev_kv=previous)

    def _comparable(self, event: mvcc_pb2.Event) -> mvcc_pb2.Event:
        """A compaction removes the previous values of its own revision."""
        return mvcc_pb2.Event(type=event.type, kv=event.kv) if event.kv.mod_revision <= self.compacted else event
