"""The versioned key space: etcd's data model on LMDB. Every change creates a revision, and old versions are kept until
they are compacted.

    put a=1, put b=2, (put a=3, delete b) in one txn, put a=4        revision: main.sub

       database `index` (DUPSORT)                         database `revisions` (append only)
       user key -> its versions, oldest first             revision -> serialized mvccpb.KeyValue

       "a" ─┬─ 2.0  create 2  version 1 ────────────────► 2.0   KeyValue(a=1, create 2, mod 2, version 1)
            ├─ 4.0  create 2  version 2 ──────────┐  ┌──► 3.0   KeyValue(b=2, create 3, mod 3, version 1)
            └─ 5.0  create 2  version 3 ───────┐  └──┼──► 4.0   KeyValue(a=3, create 2, mod 4, version 2)
       "b" ─┬─ 3.0  create 3  version 1 ───────┼─────┘ ┌► 4.1   KeyValue(b, mod 4, version 0)     tombstone
            └─ 4.1  version 0: deleted ────────┼───────┘
                                               └────────► 5.0   KeyValue(a=4, create 2, mod 5, version 3)

       The index is in memory (`memory_index`). Everything else is in the data file.
       database `meta`: "mvcc" -> revision, compact revision, progress of the physical removal;
                        and the records of the state machine (applied index, members, sessions)
       databases `leases`, `lease_deadlines`, `lease_keys`: the leases with their keys

A read at revision R returns a key's last version at or below R. A value is stored once, under its revision, in the form
in which it is sent to clients, so a range response only concatenates stored values. All versions of a frequently
written key are in a separate tree in LMDB, so the last of a million versions is found as quickly as the last of three.

Long work runs in *slices*: bounded parts, between which other requests run. Besides the index, only some counters, a
round of compaction, and the structures of `derived` use memory: `free_jobs`, and the caches of `key_blocks`,
`sparse_ranges`, `creation_order` and `writer_candidates`. LMDB's write transaction stays open between commits, and
reads use it. Reads therefore see all applied changes, even uncommitted ones.

    schema          encoding of records          validate        etcd's checks of a request, without state
    environment     LMDB: maps and transactions  commands        put, delete range, txn, compaction
    store           counters, put, delete, get   reading         range with all its options, in slices
    selection       finds the visible keys       key_blocks      cached counts and answers of ranges
    comparisons     the comparisons of a txn     read_txns       txns that only read
    short_ranges    a range in one step          range_options   filters and orders of ranges
    value_ranks     sort keys for values that do not fit into memory
    creation_order  keys by create revision, for the queues behind locks
    writer_candidates  the possible writers of shared locks
    derived         keeps the caches and `free_jobs` current
    free_jobs       unclaimed jobs of queues     sorted_keys     a large sorted set
    compaction      removal and packing          hashing         HashKV
    history         changes for watches          bulk_deletions  key ranges of large deletions
    lmdb_file       reads LMDB's file itself     checking        checks a whole state before it is opened
    leases          leases and their keys        offline_summary a summary of a file that no process has open
    memory_index    the index in memory          upgrade         converts a data file of an earlier format
    lmdb_library    LMDB's options and errors    prefetch        asks for pages in advance
    read_ahead      lets long reads fetch neighbouring pages
    large_values    fetches the pages of a large value together
    disk_waits      limits the event loop's waits for the disk
    memory_maps     advice to the kernel about the maps, such as for core dumps
    work_limit      limits the work of one log entry
    response_limit  a reserve for the responses to its writes
    sparse_ranges   lets reads skip deleted keys index_entries   walks the index
    long_keys       keys that are too long for LMDB
    change_search   finds the changes of some keys in the index
    history_share   estimates the share of old versions
    deferred_deletions  large deletions that are written in slices
    responses       responses to writes, in parts
    meta            the records of the state machine
    indexing        builds the index at a start  page_groups     recognizes pages that were checked before
    start_cache     a file that shortens starts  cache_renewal   replaces that file
    checker         checks an open file in a child process
    values_in_commit, lease_changes  serve reads and writes during a commit
    evictable       keys that may be evicted     expiries        wall-clock times at which TTLs end
    gaps            revisions a restore skips    steps           the type of long operations

LMDB has no checksums, so this package adds them. Each index entry has the checksum of its value, which every read
checks. The store's counters also contain the sum of the hashes of all index entries. Before LMDB opens a file, the
module `checking` reads the whole file, computes the index and its hashes again, and compares the result with the stored sum, so that
any damage is found. The file is checked at every start, and whenever a snapshot is received. A large store reads all its
pages, too, but decodes only those that have changed since its `start_cache` was written.

A compaction raises the compact revision, so that all reads refuse older revisions immediately. `compaction` removes the
records that no read can see any more, in small slices. Two nodes that have applied the same log entries have the same
data, except that one might have removed more compacted records from disk than the other.

Limits: if a value is damaged while the store is open, the next read of this value detects the damage. LMDB reuses free pages. Only `defragment` in `raftkv.state.machine` returns
free pages to the file system.
"""
