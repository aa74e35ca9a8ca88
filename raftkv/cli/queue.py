"""`raftkv queue`: lists, shows, retries and deletes the jobs of a Python program's queue, and lists its schedules.

`kv.queue` is the Python client's job queue, and a *schedule* is a function that `kv.every` runs periodically
(`raftkv.client.scheduling`).
"""

from __future__ import annotations

import base64
import json
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import asdict
from datetime import timedelta
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import click

from raftkv.cli.clients import client_of
from raftkv.cli.exits import AlreadyReported, Failure, bad_arguments
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Integer, OneOf, Settings, flag, wants_json
from raftkv.cli.tables import CELL_CHARACTERS_MAX, ROWS_AT_A_TIME, cut, echo_json, echo_table, printable, text_of
from raftkv.errors import PermissionDenied

if TYPE_CHECKING:
    from raftkv.client import Client, JobInfo, JobQueue
    from raftkv.client.scheduling.job_listing import JobState
    from raftkv.client.scheduling.queue_survey import QueueSummary
    from raftkv.client.scheduling.registry import StoredSchedule

STATE: Final = OneOf("waiting", "running", "delayed", "failed")
CONCURRENT_CHANGES: Final = 32
SEARCHED_KEYS_MAX: Final = 50_000
"""Finding the namespaces that have schedules reads all keys. This many take less than a second."""
HOW_TO_FIND: Final = '"{program} queue count" shows all queues that have jobs'

COUNT_EXAMPLES = """
raftkv queue count                              all queues that have jobs
raftkv queue count mails
"""
LIST_EXAMPLES = """
raftkv queue list mails --state failed
raftkv queue list mails --limit 0 -w json       all jobs, as one JSON object per line
"""
SHOW_EXAMPLES = "raftkv queue show mails order-4711              with its value and the traceback of its last failure\n"
RETRY_EXAMPLES = """
raftkv queue retry mails order-4711
raftkv queue retry mails --all
"""
DELETE_EXAMPLES = """
raftkv queue delete mails order-4711
raftkv queue delete mails order-4711 --state failed     keeps a new job with the same ID
raftkv queue delete mails --state failed
"""
SCHEDULES_EXAMPLES = "raftkv queue schedules\nraftkv --namespace shop/ queue schedules\n"

queue = LazyGroup(
    "queue",
    help="Manage the jobs of kv.queue, and show the schedules of kv.every.",
    examples=COUNT_EXAMPLES + "raftkv queue list mails --state failed" + RETRY_EXAMPLES + SCHEDULES_EXAMPLES,
)


@queue.subcommand("count", "Count the jobs of one or all queues by state.", examples=COUNT_EXAMPLES)
@positional_args("[QUEUE]", "queue count takes the name of one queue, or none for all queues")
def queue_count(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Count the jobs that are waiting, running, delayed and failed. The pause after a failure counts as a delay.

    Without a name, show each queue that has jobs, with the age of its oldest waiting job. This searches all keys.
    """
    if not arguments:
        _count_all(settings)
        return
    is_json = wants_json(settings)
    with _opened(settings, arguments[0]) as jobs:
        counts = jobs.counts()
    click.echo(json.dumps(counts) if is_json else ", ".join(f"{count} {state}" for state, count in counts.items()))
    if not any(counts.values()):
        advice = HOW_TO_FIND.format(program=settings.program)
        click.echo(f'the queue "{arguments[0]}" is empty, or its name is wrong; {advice}', err=True)


@queue.subcommand("list", "List the jobs of a queue.", examples=LIST_EXAMPLES)
@positional_args("QUEUE", f"queue list takes the name of one queue; {HOW_TO_FIND.format(program='raftkv')}")
@click.option("--state", type=STATE, help="List only the jobs that are waiting, running, delayed or failed.")
@click.option("--limit", type=Integer(), default=100, show_default=True, help="Maximum number of jobs; 0: no limit.")
def queue_list(settings: Settings, arguments: tuple[str, ...], state: JobState | None, limit: int) -> None:
    """List the waiting and running jobs of a queue, oldest first, and then the delayed and the failed ones.

    TIME is when a delayed job is due, and otherwise when the job last failed. In JSON, a value that is not UTF-8 is in
    the field value_base64.
    """
    is_json = wants_json(settings)
    with _opened(settings, arguments[0]) as jobs:
        found = jobs.jobs(state)
        shown = islice(found, limit or None)
        if is_json:
            for job in shown:
                echo_json(_fields(job))
        else:
            headings = ("ID", "STATE", "ATTEMPTS", "TIME", "WORKER", "VALUE", "ERROR")
            kind = f"{state} jobs" if state else "jobs"
            echo_table(headings, map(_job_row, shown), f'the queue "{arguments[0]}" has no {kind}')
        if next(found, None) is not None:
            click.echo(f"there are more than {limit} jobs; --limit 0 lists all", err=True)


@queue.subcommand("show", "Show a job with its value and its last error.", examples=SHOW_EXAMPLES)
@positional_args("QUEUE ID", "queue show takes the name of a queue and the ID of a job")
@click.option("--state", type=STATE, help="Show the job only if it is waiting, running, delayed or failed.")
def queue_show(settings: Settings, arguments: tuple[str, ...], state: JobState | None) -> None:
    """Show a job with its value, and the error, time, worker and traceback of its last failure."""
    is_json = wants_json(settings)
    name, job_id = arguments
    with _opened(settings, name) as jobs:
        job = jobs.find(job_id, state=state)
        if job is None:
            kind = f"{state} job" if state else "job"
            raise Failure(f'the queue "{name}" has no {kind} "{job_id}"; finished jobs are not kept')
        if state is None and job.state != "failed" and jobs.find(job_id, state="failed") is not None:
            click.echo("a failed job has the same ID; --state failed shows it", err=True)
    if is_json:
        echo_json(_fields(job))
        return
    for field, value in _fields(job).items():
        if value is not None:
            lines = map(printable, text_of(value).splitlines() or [""])
            click.echo(f"{field.replace('_', ' '):<14}" + f"\n{'':<14}".join(lines))


@queue.subcommand("retry", "Return failed jobs to their queue.", examples=RETRY_EXAMPLES)
@positional_args("QUEUE [ID]...", "queue retry takes the name of a queue, and the IDs of jobs or --all")
@flag("--all", "is_all", help="Retry all failed jobs.")
def queue_retry(settings: Settings, arguments: tuple[str, ...], is_all: bool) -> None:
    """Return failed jobs to their queue, with all their attempts."""
    name, *ids = arguments
    if bool(ids) == is_all:
        raise bad_arguments("queue retry takes either the IDs of jobs or --all")

    from raftkv.cli.queue_changes import retry_all

    with client_of(settings) as kv:
        parts = [(ids, False)] if ids else retry_all(kv, name)
        _change(settings, parts, partial(_retry, kv.queue(name)), "retried")


@queue.subcommand("delete", "Delete jobs of a queue.", examples=DELETE_EXAMPLES)
@positional_args("QUEUE [ID]...", "queue delete takes the name of a queue, and the IDs of jobs, --state or both")
@click.option("--state", type=STATE, help="Delete only waiting, running, delayed or failed jobs; without IDs, all.")
def queue_delete(settings: Settings, arguments: tuple[str, ...], state: JobState | None) -> None:
    """Delete jobs. A running job is not interrupted, but its worker cannot finish it.

    If a failed and an unfinished job have the same ID, --state must choose one of them.
    """
    name, *ids = arguments
    if not ids and not state:
        raise bad_arguments("queue delete takes the IDs of jobs, --state or both")

    from raftkv.cli.queue_changes import delete_all

    with client_of(settings) as kv:
        parts = delete_all(kv, name, state) if state and not ids else [(ids, False)]
        _change(settings, parts, partial(_delete, kv.queue(name), state), "deleted", is_strict=bool(ids))


@queue.subcommand("schedules", "List the schedules with their last and next run.", examples=SCHEDULES_EXAMPLES)
@positional_args("", "queue schedules takes no arguments")
def queue_schedules(settings: Settings) -> None:
    """List the schedules of kv.every with their last and next run. A schedule without processes does not run.

    The next run is unknown for a schedule whose period is not stored, and for a cron expression if the extra
    `cron` is not installed here. Among more than 50,000 keys, the schedules of a namespace need --namespace.
    """
    is_json = wants_json(settings)

    from raftkv.client.scheduling.registry import stored_schedules
    from raftkv.client.threads.forwarding import finished

    with client_of(settings) as kv:
        try:
            schedules = finished(stored_schedules(kv._sender, _namespaces(kv)))
        except PermissionDenied:
            records = f"{settings.namespace}raftkv-schedules/ and {settings.namespace}schedules/"
            advice = "" if settings.namespace else "; for an application in a namespace, pass --namespace"
            raise Failure(f"permission denied: listing schedules needs read access to {records}{advice}") from None
    if is_json:
        for schedule in schedules:
            echo_json(asdict(schedule))
    else:
        headings = ("NAME", "FUNCTION", "PERIOD", "PROCESSES", "LAST RUN", "STATE", "NEXT RUN", "LAST SUCCESS")
        echo_table(headings, map(_schedule_row, schedules), "there are no schedules")


def _namespaces(kv: Client) -> set[bytes]:
    """Return the namespaces with schedules, if the user may read all keys, and that is quick."""
    from raftkv.client.scheduling.queue_survey import search_keys
    from raftkv.client.threads.forwarding import finished
    from raftkv.pb.job_keys import namespaces_in

    try:
        if kv.count() <= SEARCHED_KEYS_MAX:
            return finished(search_keys(kv._sender, namespaces_in))
    except PermissionDenied:
        return set()
    if kv._sender.access.namespace is None:
        click.echo(
            "note: there are too many keys to search for namespaces; --namespace lists the schedules of one", err=True
        )
    return set()


def _count_all(settings: Settings) -> None:
    is_json = wants_json(settings)

    from raftkv.cli.concurrent_reads import read_each
    from raftkv.client.scheduling.queue_survey import find_queues, summary_of
    from raftkv.client.threads.forwarding import finished

    with client_of(settings) as kv:
        try:
            found = finished(find_queues(kv._sender))
            unread = [name for name, summary in found.items() if summary is None]
            found.update(zip(unread, read_each(kv, summary_of, unread), strict=True))
        except PermissionDenied:
            raise Failure(
                "permission denied: finding all queues needs read access to all keys; name a queue, or pass --namespace"
            ) from None
    queues = [one for name in sorted(found) if (one := found[name]) and any(one.counts.values())]
    if is_json:
        for one in queues:
            echo_json(dict([("name", one.name), *one.counts.items()], oldest_waiting_s=one.oldest_waiting_s))
    else:
        headings = ("QUEUE", "WAITING", "RUNNING", "DELAYED", "FAILED", "OLDEST WAITING")
        echo_table(headings, map(_queue_row, queues), "no queue has jobs")


@contextmanager
def _opened(settings: Settings, name: str) -> Iterator[JobQueue]:
    with client_of(settings) as kv:
        yield kv.queue(name)


def _retry(jobs: JobQueue, job_id: str) -> str | None:
    if jobs.retry(job_id):
        return None
    if jobs.find(job_id, state="failed") is None:
        return "is not among the failed jobs"
    return "cannot be retried while an unfinished job has the same ID"


def _delete(jobs: JobQueue, state: JobState | None, job_id: str) -> str | None:
    if state is None and jobs.find(job_id, state="failed") is not None:
        if (job := jobs.find(job_id)) is not None and job.state != "failed":
            return f"is the ID of a failed and a {job.state} job; choose with --state failed or --state {job.state}"
        state = "failed"  # A new job might get this ID before the deletion.
    if jobs.delete(job_id, state=state):
        return None
    return f"is not among the {state} jobs" if state else "does not exist"


def _change(
    settings: Settings,
    parts: Iterable[tuple[list[str], bool]],
    change: Callable[[str], str | None],
    verb: str,
    *,
    is_strict: bool = True,
) -> None:
    """Print the number of changed jobs. `parts` has IDs, each with whether their jobs are changed already.

    The others get `change`. It returns None, or the reason why it has left a job unchanged, which is an error if
    `is_strict`.
    """
    is_json, changed, total = wants_json(settings), 0, 0
    with ThreadPoolExecutor(CONCURRENT_CHANGES) as threads:
        for ids, is_done in parts:
            if total >= ROWS_AT_A_TIME and sys.stderr.isatty():
                click.echo(f"{verb} {changed}\r", nl=False, err=True)
            total += len(ids)
            refusals = [None] * len(ids) if is_done else threads.map(change, ids)
            for job_id, refusal in zip(ids, refusals, strict=True):
                changed += refusal is None
                if refusal and is_strict:
                    click.echo(f'Error: job "{printable(job_id)}" {refusal}', err=True)
    click.echo(json.dumps({verb: changed}) if is_json else f"{verb} {changed} of {total} jobs")
    if is_strict and changed < total:
        raise AlreadyReported


def _fields(job: JobInfo) -> dict[str, Any]:
    try:
        value = {"value": job.text}
    except UnicodeDecodeError:
        value = {"value_base64": base64.b64encode(job.value).decode()}
    names = ("id", "state", "attempts", "due_at", "failed_at", "worker", "error", "traceback")
    return {name: getattr(job, name) for name in names} | value


def _job_row(job: JobInfo) -> tuple[object, ...]:
    value = job.value[: 4 * CELL_CHARACTERS_MAX + 1].decode(errors="backslashreplace")
    return job.id, job.state, job.attempts, job.due_at or job.failed_at, job.worker, cut(value), cut(job.error or "")


def _queue_row(summary: QueueSummary) -> tuple[object, ...]:
    age_s = summary.oldest_waiting_s
    return summary.name, *summary.counts.values(), None if age_s is None else timedelta(seconds=int(age_s))


def _schedule_row(schedule: StoredSchedule) -> tuple[object, ...]:
    state = "ended" if schedule.is_done else f"attempt {schedule.attempt}" if schedule.attempt else "interrupted"
    period, last_run = f"{schedule.period} {schedule.timezone}".strip(), schedule.last_run
    runs = last_run, last_run and state, schedule.next_run, schedule.last_success
    return schedule.name, schedule.function, period, schedule.processes, *runs
