import pytest

from raftkv import TxnResult


def test_a_failed_transaction_stays_true_and_warns_at_the_line_of_the_caller():
    with pytest.warns(RuntimeWarning, match=r"\.succeeded") as warned:
        assert TxnResult(succeeded=False, revision=1)

    assert [one.filename for one in warned] == [__file__]


def test_a_successful_transaction_is_true_without_a_warning(recwarn):
    assert TxnResult(succeeded=True, revision=1)
    assert not recwarn
