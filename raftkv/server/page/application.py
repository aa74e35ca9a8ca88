"""Answers the web page's requests about the data of applications, with the functions of the command line.

The page shows keys as *folders*, which end at a slash, and the job queues, locks and schedules of raftkv's client.

Every fact is read with the login of the page's user. The node's `Inventory` only proposes names, and a name is left out
unless the user may read its keys. Keys and names that are sent back to the node travel in base64.
"""

from __future__ import annotations

import asyncio
import base64
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final, TypeVar

from raftkv.errors import Compacted, InvalidArgument, PermissionDenied
from raftkv.net.listeners.call import Call
from raftkv.pb import paths
from raftkv.pb.folders import Entry, Listing
from raftkv.pb.key_ranges import WHOLE_END, prefix_end
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.server import Sources
from raftkv.server.auth.call_authorization import Authorization
from raftkv.server.inventory import MALFORMED, Inventory, Names, Paced, Steps, import_client, walk
from raftkv.state.mvcc.selection import SLICE_KEYS, select_slice
from raftkv.state.mvcc.store import Store

if TYPE_CHECKING:
    from raftkv.client.operation import Operation

T = TypeVar("T")
Json = dict[str, Any]

ENTRIES_MAX: Final = 100
ROWS_MAX: Final = 100
"""Each row costs a few reads, which take more time than the search for its name. The others are found by a filter."""
READS_MAX: Final = 1000
"""Names that are read for one table. Some yield no row, such as a lock that has been released."""
FAILED_JOBS: Final = 50
LOCK_MEMBERS: Final = 20
COUNT_MAX: Final = 800
"""A question can ask for up to this many failed jobs, or holders and waiters of each lock."""
RETRIES_MAX: Final = 100
"""The browser retries further jobs with another request, and shows the progress."""
VALUE_BYTES_MAX: Final = 1000
SEARCH_STEPS: Final = 200
"""The browser continues a longer search with another request, so a search that nobody awaits ends soon."""
NAMES_WAIT_S: Final = 2.0
NAMES_AT_ONCE: Final = 1000
"""Names that are filtered before the event loop runs other work."""


@dataclass(frozen=True, slots=True)
class Question:
    """The body of a request.

    Attributes:
        name: a prefix, or the name of a queue.
        after: the entry after which a listing continues.
        text: the text to search in names, or the ID of a job.
        revision: the revision to read; for failed jobs, the last one at which they may have failed. 0 means now.
        count: how many failed jobs, or holders and waiters of a lock, to list; 0 for the usual number.
        is_failing: whether to list only the queues that have failed jobs.
    """

    name: bytes
    after: bytes
    text: str
    revision: int
    count: int
    is_failing: bool

    @staticmethod
    def parse(body: bytes) -> Question:
        try:
            asked = json.loads(body)
            name, after = (base64.b64decode(asked.get(field, ""), validate=True) for field in ("name", "after"))
            numbers = RangeRequest(revision=asked.get("revision", 0), limit=asked.get("count", 0))
            revision, count = max(0, numbers.revision), min(max(0, numbers.limit), COUNT_MAX)
            text = asked.get("text", "").encode().decode()
            return Question(name, after, text, revision, count, asked.get("is_failing") is True)
        except MALFORMED:
            expected = '{"name": BASE64, "after": BASE64, "text": TEXT, "revision": NUMBER, "count": NUMBER}'
            raise InvalidArgument(f"invalid request; expected: {expected}") from None


class Application:
    """Answers one request of the page. It is also the client's `Requester`, with the permissions of `call`."""

    def __init__(self, sources: Sources, inventory: Inventory, call: Call, authorization: Authorization) -> None:
        self._sources = sources
        self._inventory = inventory
        self._call = call
        self._authorization = authorization

    async def send(self, operation: Operation[T], timeout: float | None) -> T:
        # `otherwise` is the equivalent in etcd's API of an operation that only raftkv has.
        kind = operation.kind.otherwise or operation.kind
        return operation.convert(kind.parse(await self._unary(kind.path, operation.request)))

    async def _unary(self, path: str, request: bytes) -> bytes:
        unary = self._sources.services.rpcs[path].unary
        assert unary is not None, f"{path} is a stream"
        response = await unary(request, self._call)
        return response if isinstance(response, bytes) else b"".join(response)

    async def _range(self, request: RangeRequest, revision: int) -> RangeResponse:
        request.revision = revision
        return RangeResponse.FromString(await self._unary(paths.RANGE, request.SerializeToString()))

    async def _count(self, asked: Question) -> RangeResponse:
        request = RangeRequest(key=asked.name or b"\0", range_end=prefix_end(asked.name), count_only=True)
        return await self._range(request, asked.revision)

    async def folder(self, asked: Question) -> Json:
        """List the next entries of one level."""
        listing, entries = Listing(asked.name, after=asked.after), list[Entry]()
        count = (await self._count(asked)).count
        while len(entries) <= ENTRIES_MAX and (request := listing.next_request()) is not None:
            entries += listing.got(await self._range(request, asked.revision))
        return _listed(entries, count, None)

    async def search(self, asked: Question) -> Json:
        """List the next keys below a prefix that contain a text, whatever the case of its letters. The text may
        begin in the prefix, but must end after it.
        """
        counted = await self._count(asked)  # This checks the permission and the revision.
        text, end, searched = asked.text.casefold(), prefix_end(asked.name), list[bytes]()
        earliest = max(0, len(asked.name) - len(asked.text.encode()) + 1)

        def steps(store: Store) -> Steps:
            start: bytes | None = max(asked.name, asked.after and asked.after + b"\0")
            for _ in range(SEARCH_STEPS):
                if 0 < asked.revision < store.compact_revision:
                    raise Compacted("the revision was compacted during the search")
                revision = min(asked.revision or store.revision, store.revision)
                piece, start = select_slice(
                    store, start or b"", None if end == WHOLE_END else end, revision, SLICE_KEYS
                )
                has_match = text in _folded(b"\0".join(piece.keys))
                yield [key for key in piece.keys if text in _folded(key[earliest:])] if has_match else []
                if start is None:
                    return
            searched.append((start or b"").removesuffix(b"\0"))

        keys, _ = await walk(self._sources.node, steps, ENTRIES_MAX)
        return _listed([Entry(key, is_folder=False) for key in keys], counted.count, next(iter(searched), None))

    async def queues(self, asked: Question) -> Json:
        await import_client()
        from raftkv.client.scheduling.queue_survey import summary_of

        return await self._table(self._inventory.queues, asked, lambda name: summary_of(self, name))

    async def schedules(self, asked: Question) -> Json:
        await import_client()
        from raftkv.client.scheduling.registry import stored_schedule

        return await self._table(self._inventory.schedules, asked, lambda name: stored_schedule(self, name))

    async def locks(self, asked: Question) -> Json:
        await import_client()
        from raftkv.client.coordination.lock_listing import read_lock

        members_max = asked.count or LOCK_MEMBERS
        return await self._table(
            self._inventory.locks, asked, lambda name: read_lock(self, name, members_max=members_max)
        )

    async def _table(self, search: Paced[Names], asked: Question, describe: Callable[[bytes], Awaitable[Any]]) -> Json:
        """Describe the first names that contain the text, and that the user may read.

        If there are too many, queues with failed jobs come first. `has_all_failing` says whether the rows include all
        of those, and `is_searched` whether the node knows all names. `rows` is None until the first search has ended.
        """
        if (found := await search.poll(NAMES_WAIT_S)) is None:
            return {"rows": None}
        names = await self._matching(sorted(found.failing) if asked.is_failing else found.names, asked.text)
        if len(names) > ROWS_MAX and found.failing:
            names.sort(key=lambda name: name not in found.failing)
        rows: list[Json] = []
        left_out = None
        for position, name in enumerate(names):
            if len(rows) == ROWS_MAX or position == READS_MAX:
                left_out = name
                break
            with suppress(PermissionDenied, *MALFORMED):
                if (described := await describe(name)) is not None:
                    rows.append(asdict(described) | {"key": _base64(name)})
        return {
            "rows": rows,
            "is_cut": found.is_cut or left_out is not None,
            "is_searched": not found.is_cut,
            "has_all_failing": not found.is_cut and left_out not in found.failing,
        }

    async def _matching(self, names: list[bytes], text: str) -> list[bytes]:
        """Other users' names are dropped first, or `is_cut` would reveal which texts they contain."""
        reads = self._sources.machine.records.users.rights_of(self._authorization.recheck()).reads
        text = text.casefold()
        found: list[bytes] = []
        for first in range(0, len(names), NAMES_AT_ONCE):
            part = names[first : first + NAMES_AT_ONCE]
            matching = [name for name in part if text in _folded(name)] if text else part
            found += [name for name in matching if reads.holds(name) or reads.holds(name + b"/jobs/")]
            await asyncio.sleep(0)
        return found

    async def failed(self, asked: Question) -> Json:
        """List the jobs of a queue that have failed last, the newest first."""
        await import_client()
        from raftkv.client.scheduling.job_listing import JobReader
        from raftkv.client.scheduling.job_store import JobStore

        store = JobStore(asked.name)
        request = RangeRequest(key=store.failed, range_end=prefix_end(store.failed), keys_only=True)
        request.limit = asked.count or FAILED_JOBS
        request.max_mod_revision = asked.revision
        request.sort_target = RangeRequest.MOD
        request.sort_order = RangeRequest.DESCEND
        newest = await self._range(request, 0)
        reader = JobReader(self, store, None)
        found = [await reader.find(item.key.removeprefix(store.failed).decode(), "failed") for item in newest.kvs]
        fields = ("id", "attempts", "failed_at", "worker", "error", "traceback", "mod_revision")
        rows = [
            {field: getattr(job, field) for field in fields}
            | {"value": _base64(_beginning(job.value)), "value_bytes": len(job.value)}
            for job, _ in filter(None, found)
        ]
        later = RangeRequest(key=request.key, range_end=request.range_end, keys_only=True, limit=1)
        later.min_mod_revision = asked.revision + 1
        return {
            "rows": rows,
            "count": newest.count,
            "is_cut": newest.more,
            "has_newer": bool(asked.revision and (await self._range(later, 0)).kvs),
            "revision": newest.header.revision,
        }

    async def retry(self, asked: Question) -> Json:
        """Retry a failed job, unless one that has failed after the revision has taken its place."""
        await import_client()
        from raftkv.client.scheduling.job_queue import retry_job
        from raftkv.client.scheduling.job_store import JobStore

        store = JobStore(asked.name)
        return {"is_retried": await retry_job(self, store, asked.text, None, revision_max=asked.revision)}

    async def delete_failed(self, asked: Question) -> Json:
        """Delete a failed job, if it is still the one that has failed at the revision."""
        await import_client()
        from raftkv.client import calls
        from raftkv.client.scheduling.job_store import JobStore

        store = JobStore(asked.name)
        item = await self.send(calls.get(store.failed + asked.text.encode()), None)
        if item is None or item.mod_revision != asked.revision:
            return {"is_deleted": False}
        return {"is_deleted": (await self.send(calls.txn(store.delete(item, 0)), None)).succeeded}

    async def retry_all(self, asked: Question) -> Json:
        """Retry the next of the jobs that had failed at a revision (0: now). `after` is None after the last one."""
        await import_client()
        from raftkv.client.scheduling.job_queue import retry_job
        from raftkv.client.scheduling.job_store import JobStore

        store = JobStore(asked.name)
        start = max(store.failed, asked.after + b"\0")
        request = RangeRequest(key=start, range_end=prefix_end(store.failed), limit=RETRIES_MAX, keys_only=True)
        found = await self._range(request, 0)  # The revision of the question might be compacted.
        revision = asked.revision or found.header.revision
        ids = [item.key.removeprefix(store.failed).decode() for item in found.kvs if item.mod_revision <= revision]
        retried = 0
        for job_id in ids:
            retried += await retry_job(self, store, job_id, None, revision_max=revision)
        return {
            "retried": retried,
            "skipped": len(ids) - retried,
            "revision": revision,
            "after": _base64(found.kvs[-1].key) if found.more else None,
        }


QUESTIONS: Final[dict[str, Callable[[Application, Question], Awaitable[Json]]]] = {
    "folder": Application.folder,
    "search": Application.search,
    "queues": Application.queues,
    "schedules": Application.schedules,
    "locks": Application.locks,
    "failed": Application.failed,
    "retry": Application.retry,
    "retry-all": Application.retry_all,
    "delete-failed": Application.delete_failed,
}
"""The methods by the last part of their path."""


def _listed(entries: list[Entry], count: int, searched: bytes | None) -> Json:
    """`after` is where the next request continues; None at the end."""
    after = entries[ENTRIES_MAX - 1].name if len(entries) > ENTRIES_MAX else searched
    shown = [asdict(entry) | {"name": _base64(entry.name)} for entry in entries[:ENTRIES_MAX]]
    return {"entries": shown, "count": count, "after": None if after is None else _base64(after)}


def _folded(name: bytes) -> str:
    return name.decode(errors="surrogateescape").casefold()


def _beginning(value: bytes) -> bytes:
    """Cut a long value, but not inside a character of UTF-8, whose later bytes begin with the bits 10."""
    end = VALUE_BYTES_MAX
    while VALUE_BYTES_MAX - 3 < end < len(value) and value[end] >> 6 == 0b10:
        end -= 1
    return value[:end]


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
