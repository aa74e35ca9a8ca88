"""Each write that clients can send is applied once, obeys the quota and the cluster version, and is audited.

docs/glossary.md explains *session*.
"""

import json
from dataclasses import replace

import pytest

from raftkv.errors import NO_SPACE
from raftkv.pb import store_pb2
from raftkv.server.audit import AuditLog
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.services.batches import StoreService
from raftkv.state.command_table import CLIENT_COMMANDS
from tests.node.support import TIMEOUT_S, member
from tests.server.gates import anonymous_context
from tests.server.services.test_batch_bounds import LIMITS, ask

EXAMPLES = {
    "put": {"key": b"q/a"},
    "delete_range": {"key": b"q/a"},
    "txn": {"success": [{"request_put": {"key": b"q/a"}}]},
    "increment": {"key": b"q/a", "by": 1},
    "lock": {"prefix": b"q/", "lease": 7},
    "claim": {"prefix": b"q/", "lease": 7, "count": 1},
}
"""Requests that change a key below `q/` after `reset`."""
KEYS = (b"q/a", b"q/jobs/a")


async def reset(store):
    """Leave only KEYS and the lease 7, and return the revision."""
    await ask(store, store_pb2.Command(lock={"prefix": b"other/", "lease": 7, "grant_ttl": 600}))
    await ask(store, store_pb2.Command(delete_range={"key": b"q/", "range_end": b"q0"}))
    await ask(store, *(store_pb2.Command(put={"key": key, "value": b"1"}) for key in KEYS))
    return await revision_of(store)


async def revision_of(store):
    (answer,) = await ask(store, store_pb2.Command(range={"key": b"a"}))
    return answer.range.header.revision


@pytest.mark.parametrize("name", sorted(CLIENT_COMMANDS.keys() - {"range", "compaction"}))
async def test_a_write_is_applied_once_obeys_the_quota_and_is_audited(tmp_path, name):
    def service(limits=LIMITS, audit=None):
        return StoreService(leader.node, limits, LongReadLimit(), audit)

    async with member(tmp_path) as leader:
        leader.campaign()
        await leader.leads()
        store, audit = service(), AuditLog(str(tmp_path / "audit"))
        opened = await store.open_session(store_pb2.OpenSessionRequest(), anonymous_context(TIMEOUT_S))
        command = store_pb2.Command(**{name: EXAMPLES[name]}, session=opened.session, sequence=1)

        for new_revisions in (1, 0):
            before = await reset(store)
            (answer,) = await ask(service(audit=audit), command)
            assert answer.HasField(name)
            assert await revision_of(store) == before + new_revisions
        (in_full_store,) = await ask(service(replace(LIMITS, is_full=lambda: True)), command)
        audit.close(TIMEOUT_S)

    assert CLIENT_COMMANDS[name].changes_data
    assert in_full_store.failure.message == ("" if name == "delete_range" else NO_SPACE)
    lines = map(json.loads, (tmp_path / "audit").read_text().splitlines())
    assert [(line.get("key") or line["keys"][0])[:2] for line in lines] == ["q/", "q/"]
