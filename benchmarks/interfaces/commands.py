"""The rows of the commands that handle keys or jobs. They run in this process, so Python's start is left out."""

from __future__ import annotations

import io
import json
import os
import signal
import sys
import time
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, Final

from benchmarks.interfaces.stored_jobs import ids_in, queue_of
from benchmarks.interfaces.trial import TTL_S, Neighbour, Rows, Trial
from raftkv.cli.main import run as run_command
from raftkv.cli.signals import handled_by
from raftkv.client.coordination.signatures import sign

SORTS: Final = {"create_revision": "create", "mod_revision": "modify"}

rows = Rows("command")


class _Output(io.BufferedRandom):
    """Collects the output of a command, and presses Ctrl-C when it shows `until`."""

    def __init__(self, until: str | None) -> None:
        super().__init__(io.FileIO(os.memfd_create("output"), "r+"))
        self._until = until

    def write(self, data: Any) -> int:
        count = super().write(data)
        if self._until is not None and self._until.encode() in data:
            self._until = None
            signal.raise_signal(signal.SIGINT)
        return count


class Shell:
    """Runs commands on the node of a trial."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial

    def __call__(self, *words: object, stdin: str = "", until: str | None = None) -> str:
        """Return the output of a command, which must succeed, or else be interrupted after it has printed `until`."""
        self._trial.start_count += 1
        output, errors, usual_stdin = io.TextIOWrapper(_Output(until)), io.StringIO(), sys.stdin
        sys.stdin = io.TextIOWrapper(io.BytesIO(stdin.encode()))
        try:
            with (
                redirect_stdout(output),
                redirect_stderr(errors),
                handled_by(signal.default_int_handler, [signal.SIGINT]),
            ):
                status = run_command(["--endpoints", self._trial.node.endpoint, *map(str, words)])
        finally:
            sys.stdin = usual_stdin
        with output:
            output.seek(0)
            text = output.read()
        assert status == 0 or (until is not None and until in text), f"{words}: {errors.getvalue()}"
        return text

    def drawn(self, *words: object) -> str:
        """Run a command with the drawn format of the output."""
        return self(*words, "--write-out", self._trial.options.write_out)


def _flag(name: str, is_set: bool) -> str:
    return f"--{name}={str(is_set).lower()}"


@rows.add()
def connect(t: Trial, run: Shell) -> None:
    """The start of a command: it parses its flags, connects, finds nothing, and closes the connection."""
    for key in t.calls():
        run("export", key)


@rows.add("put")
def put(t: Trial, run: Shell) -> None:
    for key in t.calls(t.fill()):
        run.drawn("put", key, t.value, _flag("prev-kv", t.options.previous))


@rows.add("put")
def put_ttl(t: Trial, run: Shell) -> None:
    for key in t.calls(t.fill(ttl=TTL_S)):
        run.drawn("put", key, t.value, "--ttl", f"{TTL_S}s")


@rows.add("import")
def put_many(t: Trial, run: Shell) -> None:
    def lines() -> str:
        return "".join(json.dumps({"key": key, "value": t.value}) + "\n" for key in t.new_keys())

    for text in t.passes(lines):
        run("import", "-", "--format=jsonl", stdin=text)


@rows.add("get")
def get(t: Trial, run: Shell) -> None:
    for key in t.calls(t.fill()):
        run.drawn("get", key, "--consistency", "s" if t.options.serializable else "l")


@rows.add("get")
def get_prefix(t: Trial, run: Shell) -> None:
    t.fill()
    options, flags = t.options, [_flag("keys-only", t.options.keys_only)]
    if options.sort != "key" or options.descending:
        flags += ["--sort-by", SORTS.get(options.sort, options.sort)]
        flags += ["--order", "descend" if options.descending else "ascend"]
    for _ in t.passes():
        run.drawn("get", t.prefix, "--prefix", *flags)


@rows.add("get")
def get_page(t: Trial, run: Shell) -> None:
    t.fill()
    for _ in t.calls():
        run.drawn("get", t.prefix, "--prefix", "--limit=10")


@rows.add("get")
def count(t: Trial, run: Shell) -> None:
    t.fill()
    for _ in t.passes():
        run("get", t.prefix, "--prefix", "--count-only")


@rows.add("ls", like=Neighbour("get-prefix"))
def list_keys(t: Trial, run: Shell) -> None:
    t.fill()
    for _ in t.passes():
        run.drawn("ls", t.prefix)


@rows.add("ls", like=Neighbour("get-prefix"))
def list_folders(t: Trial, run: Shell) -> None:
    t.node.kv.put_many({f"{key}/file": t.value for key in t.new_keys()})
    for _ in t.passes():
        run.drawn("ls", t.prefix)


@rows.add("export", like=Neighbour("get-prefix"))
def export(t: Trial, run: Shell) -> None:
    t.fill(ttl=TTL_S if t.options.has_ttl else None)
    for _ in t.passes():
        assert run("export", t.prefix).count("\n") >= t.size


@rows.add("del")
def delete(t: Trial, run: Shell) -> None:
    for key in t.calls(t.fill()):
        run.drawn("del", key, _flag("prev-kv", t.options.previous))


@rows.add("del")
def delete_prefix(t: Trial, run: Shell) -> None:
    for _ in t.passes(t.fill):
        run.drawn("del", t.prefix, "--prefix", _flag("prev-kv", t.options.previous))


@rows.add("txn")
def txn(t: Trial, run: Shell) -> None:
    for key in t.calls(t.fill()):
        assert "SUCCESS" in run("txn", stdin=f'ver("{key}") = "1"\n\nput {key} {t.value}\n\nget {key}\n\n')


@rows.add("watch")
def watch_history(t: Trial, run: Shell) -> None:
    revision = t.revision() + 1
    t.fill()
    t.node.kv.put(last := t.key(), t.value)
    for _ in t.passes():
        run("watch", t.prefix, "--prefix", "--rev", revision, _flag("prev-kv", t.options.previous), until=last)


@rows.add("history", like=Neighbour("watch-history"))
def key_history(t: Trial, run: Shell) -> None:
    key = t.key()
    for _ in range(t.size):
        t.node.kv.put(key, t.value)
    for _ in t.passes():
        run.drawn("history", key)


@rows.add("history", like=Neighbour("watch-history"))
def prefix_history(t: Trial, run: Shell) -> None:
    t.fill()
    for _ in t.passes():
        run.drawn("history", "--prefix", t.prefix)


@rows.add("revert")
def revert(t: Trial, run: Shell) -> None:
    keys, revision = t.fill(), t.revision()
    t.node.kv.put_many(dict.fromkeys(keys, "new"))
    for key in t.calls(keys):
        run("revert", key, revision)


@rows.add("revert", like=Neighbour("put-many"))
def revert_prefix(t: Trial, run: Shell) -> None:
    t.fill()
    for deletion in t.passes(lambda: t.node.kv.delete(prefix=t.prefix)):
        assert deletion.deleted == t.size
        run("revert", "--prefix", t.prefix, deletion.revision - 1, "--yes")


@rows.add("compaction")
def compact(t: Trial, run: Shell) -> None:
    for revision in t.passes(t.deleted_keys):
        run("compaction", revision, "--physical")


@rows.add("lease grant", "lease revoke")
def lease(t: Trial, run: Shell) -> None:
    for _ in t.calls():
        run("lease", "revoke", run("lease", "grant", TTL_S).split()[1])


@rows.add("lease keep-alive")
def renew(t: Trial, run: Shell) -> None:
    for one in t.calls(t.node.leases):
        run.drawn("lease", "keep-alive", "--once", f"{one:x}")


@rows.add("lease timetolive")
def lease_keys(t: Trial, run: Shell) -> None:
    t.fill(lease=t.node.leases[0])
    for _ in t.passes():
        run.drawn("lease", "timetolive", f"{t.node.leases[0]:x}", "--keys")


@rows.add("lease list")
def list_leases(t: Trial, run: Shell) -> None:
    for _ in t.passes():
        run.drawn("lease", "list")


@rows.add("lock")
def lock(t: Trial, run: Shell) -> None:
    t.crowd(names=t.new_keys())
    name = t.key()
    for _ in t.calls():
        run("lock", name, until=name)


@rows.add("locks list", like=Neighbour("list-jobs"))
def list_locks(t: Trial, run: Shell) -> None:
    t.crowd(sign(time.time()), names=t.new_keys())
    for _ in t.passes():
        assert run.drawn("locks", "list", t.prefix).count("\n") >= t.size


@rows.add("locks release")
def release_lock(t: Trial, run: Shell) -> None:
    names = t.new_keys()
    t.crowd(sign(time.time()), names=names)
    for name in t.calls(names):
        run("locks", "release", name)


@rows.add("elect")
def elect(t: Trial, run: Shell) -> None:
    t.crowd(names=t.new_keys())
    name = t.key()
    for _ in t.calls():
        run("elect", name, t.value, until=name)


@rows.add("elect")
def observe(t: Trial, run: Shell) -> None:
    name = t.crowd()
    for _ in t.calls():
        run("elect", "--listen", name, until=name)


@rows.add("queue count")
def count_states(t: Trial, run: Shell) -> None:
    name = queue_of(t, "running")
    for _ in t.calls():
        run.drawn("queue", "count", name)


@rows.add("queue count", like=Neighbour("list-jobs"))
def count_queues(t: Trial, run: Shell) -> None:
    """Each queue has one job."""
    for name in t.new_keys():
        t.node.kv.queue(name).put(t.value)
    for _ in t.passes():
        assert run.drawn("queue", "count").count("\n") >= t.size


@rows.add("queue list")
def list_jobs(t: Trial, run: Shell) -> None:
    name = queue_of(t)
    for _ in t.passes():
        assert run.drawn("queue", "list", name, "--limit=0").count("\n") >= t.size


@rows.add("queue show")
def find_job(t: Trial, run: Shell) -> None:
    name = queue_of(t)
    for job_id in t.calls(ids_in(t, name)):
        run.drawn("queue", "show", name, job_id)


@rows.add("queue retry")
def retry_job(t: Trial, run: Shell) -> None:
    name = queue_of(t, "failed")
    for job_id in t.calls(ids_in(t, name)):
        run("queue", "retry", name, job_id)


@rows.add("queue retry", like=Neighbour("put-many"))
def retry_jobs(t: Trial, run: Shell) -> None:
    for name in t.passes(lambda: queue_of(t, "failed")):
        assert f"retried {t.size} " in run("queue", "retry", name, "--all")


@rows.add("queue delete")
def delete_job(t: Trial, run: Shell) -> None:
    name = queue_of(t)
    for job_id in t.calls(ids_in(t, name)):
        run("queue", "delete", name, job_id)


@rows.add("queue delete", like=Neighbour("put-many"))
def delete_jobs(t: Trial, run: Shell) -> None:
    state = t.options.state
    for name in t.passes(lambda: queue_of(t, state)):
        assert f"deleted {t.size} " in run("queue", "delete", name, "--state", state)


@rows.add("queue schedules")
def list_schedules(t: Trial, run: Shell) -> None:
    """The work is the search of all keys for namespaces."""
    for _ in t.passes():
        run.drawn("queue", "schedules")
