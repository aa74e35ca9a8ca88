"""The results of writes that are applied after their callers have received errors."""

from __future__ import annotations

import pytest

from raftkv.errors import NO_LEADER, Unavailable
from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.proposals import Proposals, Submission
from tests.node.support import commands
from tests.state.machine.support import put


@pytest.mark.parametrize("failure", ["cut off", "timeout", "timeout and election"])
def test_a_failed_write_that_is_applied_after_all_has_a_late_result(failure):
    proposals, errors, late = Proposals(7, 3), [], []
    reply = Reply(errors.append, {})
    proposals.submit(Submission(commands(put(b"a")), 1, reply))
    batch = proposals.next_proposal()
    if failure == "cut off":
        proposals.fail_all(NO_LEADER)
    else:
        reply.set_exception(Unavailable("timed out"))
    if failure == "timeout and election":
        assert list(proposals.unresolved()) == []
    errors[0].late.then(late.append)

    proposals.resolve(batch.sequence, ["done"])

    assert (len(errors), late) == (1, [["done"]])
