"""The backup continues a timeline only with the log of the same history."""

from unittest.mock import Mock

import pytest

from raftkv.backup.source import OtherHistory, Source
from raftkv.pb.backup_pb2 import Position, ReadResponse, Stamp, Timeline
from raftkv.pb.rpc_pb2 import ResponseHeader

LAST = Position(index=50, term=3, term_mark=9)
SAME_HISTORY = {
    "header": ResponseHeader(cluster_id=1),
    "founder": 7,
    "stamp": Stamp(index=50, revision=40),
    "start": LAST,
}


def read(**changes):
    caller = Mock(endpoints=["n1"], discovery=None)
    caller.reachable.return_value = caller.endpoints
    caller.ask.return_value = ReadResponse(**SAME_HISTORY | changes)
    return Source(caller).read(Timeline(cluster_id=1, founder=7), LAST, revision=40)


def test_log_that_ends_at_the_last_entry_of_the_archive_continues_it():
    assert read().start == LAST


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"header": ResponseHeader(cluster_id=2)}, "it has the ID 2"),
        ({"founder": 8}, "it was created again"),
        ({"stamp": Stamp(index=50, revision=39)}, "it has revision 39, and the archive has 40"),
        ({"stamp": Stamp(index=49, revision=10**9)}, "its log ends at entry 49, and the archive has 50"),
        ({"start": Position(index=50, term=3, term_mark=10)}, "its entry 50 differs"),
        ({"start": Position(index=50), "founder": 0, "is_compacted": True}, "nothing proves"),
    ],
)
def test_other_history_is_refused_with_its_cause(changes, reason):
    with pytest.raises(OtherHistory, match=reason):
        read(**changes)
