"""Delivers changes to the clients that watch the changed keys, through a queue of responses for each watch stream. Uses
no sockets, clocks or threads.

     changes as they are applied              a slice of history
                │ Hub.live                            │ Hub.caught_up
                ▼                                     ▼
         ┌─ live group ─────────┐   falls    ┌─ cohorts, by the revision at which they continue ─┐
         │ dict: single keys    │ ─ behind ─►│  take turns to read history; one absorbs others   │
         │ interval index:      │◄─ has ─────│  whose revision it reaches                        │
         │ ranges               │   caught up│                                                   │
         └──────┬───────────────┘            └─────────────────────────────────▲─────────────────┘
                │ Outbox.offer: room? ── no: parked, at the first revision that did not fit
                ▼                                                              │ has room again
         one outbox per stream, limited in bytes ──► the stream's writer, at the client's speed

A watcher is *live*, *behind* or *parked* (paused). A live watcher gets changes as they are applied. A watcher that is
behind reads the history in slices, and log entries are applied between two slices. A watcher is parked while its client
reads too slowly, and a parked watcher needs no memory besides its queue of responses. Each watcher stores the first
revision that it has not received, so it misses no change when it becomes live, falls behind or is parked. If a
compaction removes changes that a watcher has not received yet, the watch ends, and the client gets the compact
revision.

A *cohort* is the watchers that are behind and continue at the same revision. A cohort that wants few of the changes
finds them in the index (`change_search` in `raftkv.state.mvcc`), so a quiet watch resumes at once after any amount of
history. Otherwise, cohorts scan the history, and share that work.

A client gets all events of one revision in a single response, unless it allows raftkv to split large responses into
fragments. While a client reads too slowly, events of later revisions are added to the waiting response, so the client
gets fewer and larger responses.

Deleting very many keys creates one revision that takes seconds to read. A watcher skips the revision of a large
deletion if none of the deleted keys can be among its watched keys. Live watchers whose keys might have been deleted
form a separate group, which reads the deletions from the history (`bulk_deletions` in `raftkv.state.mvcc`).

    interval_index   finds the ranges of a key        responses   encoded events and responses
    group            finds the watchers of a key      outbox      waiting responses of one stream; limits
    watcher          one watch with its position      delivery    delivers the events of a revision to a group
    work             long work in small pieces        hub         all watches of a node
    limits           limits of all that               cohorts     watchers that wait to read the history
    held_events      memory of events that many share

Each call of `Hub.step` does a limited amount of work, whatever the clients do. Large events take their memory from
the member's budget (`raftkv.system.memory_budget`). A watcher waits until its events of one revision fit, and ends with
a reason if they never can.

Source: etcd. The test tests/server/services/test_watch.py compares raftkv's watch responses with those of etcd. The groups of
live watchers and the cohorts are modelled on etcd's synced and unsynced groups.

Limits: if many watchers get the same events, a small response is still copied for each watcher. A watcher that is far behind
gets every event, not only the last event of each key. Watchers that share a scan catch up together, even if some of them
are quiet.
"""

from __future__ import annotations

from raftkv.state.watch.hub import Hub
from raftkv.state.watch.limits import WatchLimits
from raftkv.state.watch.outbox import Budget, Outbox

__all__ = ["Budget", "Hub", "Outbox", "WatchLimits"]
