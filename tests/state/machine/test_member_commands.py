"""Commands that only members may create, in an entry whose caller is a client.

`wanted` names the proposer whose batches get responses. An *advance* is a log entry that moves the replicated clock of
leases forward. `batch` builds a log entry from commands, and `apply` applies commands as the next one.
"""

from contextlib import closing

import pytest

from raftkv.errors import PermissionDenied
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.state.auth import ANONYMOUS, THE_NODE, Caller
from raftkv.state.auth.caller import ALWAYS_VALID
from raftkv.version import MEMBER_COMMANDS
from tests.server.calls.test_validation import FOR_MEMBERS
from tests.state.auth.support import changes_enabling_auth
from tests.state.machine.support import apply, batch, open_machine, put

ROOT = Caller("root", ALWAYS_VALID)
SIGN_IN = store_pb2.Command(sign_in=store_pb2.SignIn(user="root", auth_revision=99, digest=b"digest", ttl_ms=60_000))


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path)) as machine:
        yield machine


def prepare(machine, version, *, has_users=True):
    apply(machine, store_pb2.Command(raise_version=version))
    if has_users:
        apply(machine, *(store_pb2.Command(auth=change) for change in changes_enabling_auth()))


@pytest.mark.parametrize("caller", [ANONYMOUS, ROOT], ids=["without users", "root"])
def test_no_client_may_be_the_caller_of_a_members_command(machine, caller):
    prepare(machine, MEMBER_COMMANDS, has_users=caller is ROOT)

    *refused, written = apply(machine, *FOR_MEMBERS, put(b"key"), caller=caller)

    assert [type(one) for one in refused] == [PermissionDenied] * len(FOR_MEMBERS)
    assert isinstance(written, rpc_pb2.PutResponse)


@pytest.mark.parametrize(
    ("version", "caller", "is_applied"),
    [(MEMBER_COMMANDS, ANONYMOUS, False), (MEMBER_COMMANDS, THE_NODE, True), (MEMBER_COMMANDS - 1, ANONYMOUS, True)],
    ids=["a client", "a member", "a login in an old entry"],
)
def test_a_login_needs_a_member_as_its_caller_once_all_members_agree_on_that(machine, version, caller, is_applied):
    prepare(machine, version)

    apply(machine, SIGN_IN, caller=caller)

    assert (machine.records.tokens.find(b"digest") is not None) == is_applied


def test_the_leaders_advance_of_the_clock_needs_no_caller(machine):
    prepare(machine, MEMBER_COMMANDS)
    advance = store_pb2.Command(clock_advance=store_pb2.ClockAdvance(term=1, now_ms=250))

    machine.apply([batch(machine.applied_index + 1, advance, origin=0)], wanted=None)

    assert machine.clock.clock_ms == 250
