"""A range that is read in pages has the same content as one response."""

from __future__ import annotations

import pytest

from raftkv.backup.revert import keys_in
from raftkv.errors import COMPACTED, Compacted, ResourceExhausted
from raftkv.net.range_pages import read_in_pages
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse

KEYS = [b"%04d" % number for number in range(2000)]


class Member:
    """Its revision grows with each request, and it refuses responses with more than `keys_max` keys."""

    def __init__(self, keys_max: int = len(KEYS), compacts_at: int = 0) -> None:
        self.revisions: list[int] = []
        self._keys_max = keys_max
        self._compacts_at = compacts_at

    def read(self, request: RangeRequest) -> RangeResponse:
        present = len(self.revisions) + 1
        self.revisions.append(request.revision or present)
        if 0 < request.revision < self._compacts_at <= present:
            raise Compacted(COMPACTED)
        keys = [key for key in KEYS if request.key <= key < request.range_end]
        kvs = [{"key": key, "mod_revision": self.revisions[-1]} for key in keys[: max(0, request.limit) or None]]
        if len(kvs) > self._keys_max:
            raise ResourceExhausted("too large")
        return RangeResponse(header={"revision": present}, kvs=kvs, count=len(keys), more=len(kvs) < len(keys))


@pytest.mark.parametrize("limit", [-1, 0, 1, 64, 65, 1999, 2000, 2001])
@pytest.mark.parametrize("revision", [0, 1])
def test_pages_make_the_same_response_as_one_request(limit: int, revision: int) -> None:
    request = RangeRequest(key=b"0", range_end=b"9", limit=limit, revision=revision)

    assert read_in_pages(Member().read, request) == Member().read(request)


def test_a_page_that_is_refused_is_read_with_fewer_keys() -> None:
    found = read_in_pages(Member(keys_max=100).read, RangeRequest(key=b"0", range_end=b"9"))

    assert [one.key for one in found.kvs] == KEYS


def test_revert_reads_whatever_get_can_read() -> None:
    member = Member(keys_max=1)

    assert [one.key for one in keys_in(member.read, b"00", 0)] == KEYS[:100]
    assert len(set(member.revisions[2:])) == 1


def test_a_single_key_that_is_refused_ends_the_read() -> None:
    with pytest.raises(ResourceExhausted):
        read_in_pages(Member(keys_max=0).read, RangeRequest(key=b"0", range_end=b"9"))


def test_a_read_of_the_current_revision_begins_again_after_a_compaction() -> None:
    found = read_in_pages(Member(compacts_at=2).read, RangeRequest(key=b"0", range_end=b"9"))

    assert [(one.key, one.mod_revision) for one in found.kvs] == [(key, 3) for key in KEYS]
    with pytest.raises(Compacted):
        read_in_pages(Member(compacts_at=2).read, RangeRequest(key=b"0", range_end=b"9", revision=1))
