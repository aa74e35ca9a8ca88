"""Physical compaction: deletes old records in small slices, after no read can see them any more.

    revisions   a₁ b₁ c₁ │ c₂ a₂ c₃ b₂ │ a₃ …        the walk reads       c₂ a₂ c₃ b₂
                 swept ──┘    compact ─┘             the pruning removes  a₁ b₁ c₁ c₂   from the index, by key
                                                     the sweep deletes    a₁ b₁ c₁ c₂   from the data file, by revision

A round has three parts. The *walk* reads the records from where the last round ended up to the compact revision, and
notes their keys. The *pruning* removes the older versions of these keys from the index, and their tombstones. The
*sweep* deletes the values of these versions. Each part follows the order of its database, so that it visits a page
once, and not once for each record on it. The duration depends on the number of writes since the previous compaction,
not on the number of keys. If these writes are a large part of the store, one *scan* of the index replaces the walk and
the pruning (`scan`).

Changes at the compact revision itself stay until the next compaction, because a watch can still begin there. A full
store gets no later write, so its leader adds an empty revision (`commands.compact_past`).

After the commit of a sweep, the values that are left on sparse pages are *packed* onto fewer ones.

After a restart, the index again has all values that the sweep had not reached, and the round is repeated. The sweep
deletes a tombstone after the versions before it, so no deleted key returns.

Nodes make different progress, but this does not affect the results of reads and hashes.
`raftkv.state.machine.upkeep` decides when the next slice is removed.

    compactor   `Compactor`: the progress, and the parts of a round
    rounds      the work that remains of a round
    scan        finds obsolete entries in the index
    packer      decides when pages are packed
    pages       finds sparse pages, and writes their records again
"""
