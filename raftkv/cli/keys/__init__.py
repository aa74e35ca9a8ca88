"""The commands for everyday work with many keys: `ls`, `export`, `import`, and `revert --until`, which undoes an import.

    file ─► sources ─► rows, sorted in a spool ─► changes, in a spool ─► writing ─► transactions
             ├ records     whole keys: exports       ▲
             └ documents   nested names              ├ stored: the keys of the cluster, and their leases
                                                     └ work, moving: jobs and schedules, which must not run twice

A *row* is a key of the file, with its value. Jobs and schedules are those of `raftkv.client.scheduling`.

An import finishes each step before it begins the next, so it finds every error of a file before the first write. Spools
are temporary files, so memory grows only with the number of jobs. Rows and changes are plain tuples, because objects
would double the time of a large import.

Not implemented: YAML with several documents, Consul's flags, and atomic imports that exceed one transaction.
"""
