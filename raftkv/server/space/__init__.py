"""Decides what happens when the store fills up.

    capacity ──► keeper: measures ──► plan: decides ──┬─► alarm      raises and clears NOSPACE
                    ▲                                 ├─► keeper     compacts, and refuses large evictable values
                 history: counts what                 └─► eviction   deletes the oldest evictable keys
                 a compaction would free

*Evictable* keys, such as cache entries, may be deleted to make room.

`plan` has the thresholds, and `capacity` tells the state machine how tightly to pack the pages of its database.
Compaction by age or by revisions is in `background/compaction.py`.
`client_room` measures how much memory clients may use.
"""
