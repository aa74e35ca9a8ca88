"""The proofs `import` and `day` of `benchmarks.disaster`: a backup of many bytes, and one of many segments."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import raftkv
from benchmarks.disaster.faults import TIMEOUTS
from benchmarks.disaster.s3 import Proxy, new_archive
from raftkv.backup import health
from raftkv.backup.archive import PACK_SEGMENTS, Archive, Span, in_parallel, no_progress, segment_name
from raftkv.backup.board import Board, Contact, Options
from raftkv.backup.envelope import wrap
from raftkv.backup.merging import Merger
from raftkv.backup.places import Directory
from raftkv.backup.plan import plan_for
from raftkv.backup.replay import LATEST, Target
from raftkv.backup.verifying import verify
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.second_site import SecondSite
from raftkv.net.caller import Caller
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.backup_pb2 import Position, Segment, Stamp
from raftkv.raft.types import Entry, EntryKind
from raftkv.system.process import end_all, wait_until
from raftkv.wire import encode_entry_parts

DAY_S = 86_400
VALUE_BYTES = 10**6


def import_(options: argparse.Namespace) -> dict[str, Any]:
    return {
        way: _import(options.megabytes, new_archive(options.proxy), is_batched=way == "put_many")
        for way in ("put", "put_many")
    }


def _import(count: int, address: str, *, is_batched: bool) -> dict[str, float]:
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster, SecondSite(cluster, address) as site:
        cluster.up()
        site.start_backup()
        site.wait_until_restored()
        values, began = ((f"file/{n}", os.urandom(VALUE_BYTES)) for n in range(count)), time.monotonic()
        with raftkv.connect(cluster.endpoint("n1"), timeout=120) as kv:
            if is_batched:
                kv.put_many(values)
            else:
                for key, value in values:
                    kv.put(key, value)
            revision = kv.put("last", "").revision
        ended = time.monotonic()
        with Caller([cluster.endpoint("n1")], TIMEOUTS) as caller:

            def is_stored() -> bool:
                """Asks the member, because each look into the archive would download its last, large segment."""
                time.sleep(0.2)
                return any(one.stored_revision >= revision for one in caller.call(paths.NODE_REPORT).backups)

            assert wait_until(is_stored, 600), site.log_tail("run")
        after_s = time.monotonic() - ended
        print(f"imported in {ended - began:.1f} s, and stored {after_s:.1f} s later", file=sys.stderr)
        found = health.examine(Archive.at(site.archive), no_progress)
        assert found.restorable[-1].last_revision >= revision, found.problems
        return {"import_s": ended - began, "restorable_after_s": after_s, "gaps": len(found.spans) - 1}


class _Counted(Directory):
    """Counts the reads that S3 would get."""

    requests = 0

    def get(self, name: str) -> bytes | None:
        self.requests += 1
        return super().get(name)

    def names(self, folder: str, *, after: str = "") -> Iterator[str]:
        found = list(Directory(self._root).names(folder, after=after))
        self.requests += 1 + len(found) // 1000
        return iter(found)


def day(options: argparse.Namespace) -> dict[str, Any]:
    """Adds a generated day to a real archive, and merges it. In a directory, the single segments remain."""
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster, SecondSite(cluster) as site:
        cluster.up()
        site.start_backup()
        site.wait_until_restored()
        end_all([site.backup] if site.backup else [], grace_s=30)
        archive = Archive(place := _Counted(Path(site.archive)))
        span = _with_a_day(Path(site.archive), first := archive.span(1))
        board = Board(span=span, base=span.bases[-1], contact=Contact(span.timeline.id, "", span.stamp, 0))
        Merger(archive, board, Options()).step()
        if options.proxy:
            archive = _uploaded(Path(site.archive), span, options.proxy)

        def requests() -> int:
            return options.proxy.fates.total() if options.proxy else place.requests

        def requests_of(work: Callable[[], object], expected: object) -> int:
            before = requests()
            assert (found := work()) == expected, found
            return requests() - before

        def restore(target: Target) -> int:
            with plan_for(archive, target, no_progress).restored(site.directory / "state", no_progress) as replay:
                return replay.machine.revision

        evening = Target(time=first.stamp.end + 80_000.5)
        return {
            "restore": requests_of(lambda: restore(LATEST), span.last_revision),
            "restore_to_a_time": requests_of(lambda: restore(evening), first.last_revision + 80_000),
            "verify": requests_of(lambda: verify(archive, health.examine(archive, no_progress).spans, no_progress), []),
        }


def _uploaded(root: Path, span: Span, proxy: Proxy) -> Archive:
    """Copy an archive into the bucket, without the merged segments, as after the next base. No request fails meanwhile."""
    archive = Archive.at(new_archive(proxy))
    merged = {segment_name(span.number, number) for number in range(span.segment_count - PACK_SEGMENTS)}
    names = sorted({str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()} - merged)
    share, proxy.failing_share = proxy.failing_share, 0.0
    assert all(in_parallel(lambda name: archive.place.put(name, (root / name).read_bytes()), names))
    proxy.failing_share = share
    return archive


def _with_a_day(root: Path, span: Span) -> Span:
    for second in range(1, DAY_S + 1):
        command = store_pb2.Command(put=rpc_pb2.PutRequest(key=b"key/%d" % (second % 1000), value=os.urandom(256)))
        batch = store_pb2.CommandBatch(
            origin=1, incarnation=1, sequence=second, settled_below=second, commands=[command]
        )
        entry = Entry(span.end.index + 1, span.end.term, EntryKind.COMMANDS, batch.SerializeToString())
        stamp = Stamp(
            begin=span.stamp.end + 1, end=span.stamp.end + 1, index=entry.index, revision=span.last_revision + 1
        )
        segment = Segment(
            timeline_id=span.timeline.id,
            start=span.end,
            end=Position(index=entry.index, term=entry.term),
            stamps=[span.stamp, stamp],
            log_bytes=span.log_bytes + entry.size,
            entries=[b"".join(encode_entry_parts(entry))],
        )
        span = span.after(segment, span.segment_count + 1)
        path = root / (name := segment_name(span.number, span.segment_count))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(wrap(name, segment.SerializeToString()))
    return span
