import pytest

from raftkv import TxnResult


def test_a_failed_transaction_stays_true_and_warns_at_the_line_of_the_caller():
    with pytest.warns(RuntimeWarning, match=r"\.succeeded") as warned:
        assert TxnResult(succeeded=False, revision=1)

    assert [one.filename for one in warned] == [__file__]


def test_a_successful_transaction_is_true_without_a_warning(recwarn):
    assert TxnResult(succeeded=True, revision=1)
    assert not recwarn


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
