"""Listings of keys as folders: keys with a common part up to a slash count as one line."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb.folders import Entry, Listing
from raftkv.pb.rpc_pb2 import RangeResponse


class Server:
    """Answers range requests, and counts its work."""

    def __init__(self, keys: set[bytes]) -> None:
        self.keys = sorted(keys)
        self.requests = self.counted = self.sent = 0

    def entries(self, listing: Listing) -> list[Entry]:
        entries = []
        while (request := listing.next_request()) is not None:
            first = bisect_left(self.keys, request.key)
            end = len(self.keys) if request.range_end == b"\0" else bisect_left(self.keys, request.range_end)
            page = [] if request.count_only else self.keys[first : min(end, first + request.limit)]
            self.requests += 1
            self.counted += end - first
            self.sent += len(page)
            kvs = [{"key": key} for key in page]
            entries += listing.got(RangeResponse(kvs=kvs, count=end - first, more=0 < len(page) < end - first))
        return entries


def expected(keys: set[bytes], prefix: bytes) -> list[Entry]:
    parts = (key.removeprefix(prefix).partition(b"/") for key in sorted(keys) if key.startswith(prefix))
    counts = Counter((prefix + name + slash, bool(slash)) for name, slash, _ in parts)
    return [Entry(name, is_folder, count) for (name, is_folder), count in counts.items()]


def names(size_min: int, size_max: int) -> st.SearchStrategy[bytes]:
    return st.lists(st.sampled_from(b"\0./0\xff"), min_size=size_min, max_size=size_max).map(bytes)


@pytest.mark.long
@given(st.dictionaries(names(1, 4), st.sampled_from([0, 3, 70]), max_size=30), names(0, 2))
def test_a_listing_has_every_key_and_folder_once_and_continues_after_any(
    stems: dict[bytes, int], prefix: bytes
) -> None:
    keys = {*stems, *(stem + b"%d" % number for stem, count in stems.items() for number in range(count))}
    wanted = expected(keys, prefix)

    assert Server(keys).entries(Listing(prefix)) == wanted
    for at in range(0, len(wanted), 17):
        assert Server(keys).entries(Listing(prefix, after=wanted[at].name)) == wanted[at + 1 :]


@pytest.mark.long
@pytest.mark.parametrize("folders", [3, 500, 20_000])
def test_the_work_of_a_listing_follows_its_lines_and_keys_are_counted_few_times(folders: int) -> None:
    server = Server({b"users/%05d/%d" % (number % folders, number) for number in range(60_000)})

    assert len(server.entries(Listing(b"users/"))) == folders
    assert server.requests <= min(3 * folders + 5, 1500)
    assert server.sent <= 40 * folders
    assert server.counted <= 30 * len(server.keys)
