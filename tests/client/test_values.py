"""The results of the client's calls, and the conversion of Python values to bytes.

The fixture `kv` runs a test on raftkv and on etcd.
"""

from enum import Enum, IntFlag

import pytest

import raftkv
from raftkv.client.calls import to_bytes

Level = Enum("Level", {"HIGH": 3}, type=int)
Share = Enum("Share", {"HALF": 0.5}, type=float)
Colour = Enum("Colour", {"RED": "red"}, type=str)
Mode = IntFlag("Mode", "READ WRITE")


class Price(float):
    def __repr__(self):
        return f"${self:.2f}"


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (Level.HIGH, b"3"),
        (Share.HALF, b"0.5"),
        (Colour.RED, b"red"),
        (Mode.READ | Mode.WRITE, b"3"),
        (Price(1.125), b"1.125"),
        (-7, b"-7"),
        (1e22, b"1e+22"),
    ],
    ids=lambda one: type(one).__name__,
)
def test_a_subclass_of_a_number_is_stored_as_that_number(value, stored):
    assert to_bytes(value, "value") == stored


@pytest.mark.long
@pytest.mark.parametrize("exists", [True, False])
def test_a_result_is_true_only_if_its_call_has_succeeded_or_found_a_key(kv, exists):
    if exists:
        kv.put("truth", "")
    read = kv.op.get("truth")

    done = kv.txn().when(kv["truth"].exists).then(read).otherwise(read).commit()

    assert [bool(one) for one in (done, done.reads[0], kv.delete("truth"))] == [exists] * 3


@pytest.mark.long
def test_a_range_has_the_keys_from_the_time_of_its_call(kv):
    revision = kv.put("earlier/a", "1").revision
    old = kv.range(prefix="earlier/")

    kv.delete(prefix="earlier/")

    assert (old.revision, repr(old)) == (revision, f"<raftkv range at revision {revision}: iterate over it>")
    assert [item.name for item in old] == ["earlier/a"]


@pytest.mark.long
def test_a_listing_has_the_jobs_from_the_time_of_its_call(kv):
    queue = kv.queue("earlier-jobs")
    queue.put("resize")
    old = queue.jobs()

    queue.drain(lambda _: None)

    assert ([job.state for job in old], list(queue.jobs())) == (["waiting"], [])


@pytest.mark.long
def test_a_range_raises_the_error_of_its_first_page_at_the_call(kv):
    with pytest.raises(raftkv.FutureRevision):
        kv.range(prefix="", revision=2**60)


@pytest.mark.long
@pytest.mark.parametrize("is_met", [True, False])
def test_the_responses_of_each_kind_are_those_of_the_applied_branch_in_order(kv, is_met):
    kv.put_many({"kinds/a": "1", "kinds/old": "x", "kinds/n": "4"})
    nested = kv.op.txn(kv.txn().then(kv.op.get("kinds/n")))
    applied = [kv.op.get("kinds/missing"), kv.op.put("kinds/b", "2"), kv.op.delete("kinds/old"), kv.op.get("kinds/a")]
    txn = kv.txn().when(kv["kinds/a"].exists if is_met else kv["kinds/a"].missing)

    done = txn.then(nested, *applied, kv.op.increment("kinds/n")).otherwise(*applied).commit()

    assert [read.first and read.first.text for read in done.reads] == [None, "1"]
    assert [put.revision for put in done.puts] == [done.revision]
    assert [delete.deleted for delete in done.deletes] == [1]
    assert [increment.number for increment in done.increments] == ([5] if is_met else [])
    assert [inner.reads[0].items[0].text for inner in done.txns] == (["4"] if is_met else [])
