"""`raftkv snapshot save|status|restore`: creates, checks and restores snapshot files.

`status` and `restore` read both raftkv's format (`raftkv.state.machine.export`) and etcd's.

After a restore, the revision *jumps* ahead, as with etcd's `--bump-revision`. `JumpOptions` has the options for that
(`raftkv.state.machine.jumps`). `Skips` are the log entries of `--skip-entry`, which are treated as empty.
"""

from __future__ import annotations

import errno
import os
import signal
import sys
import tempfile
import time
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

import click

from raftkv.cli.answers import call_each
from raftkv.cli.clients import caller_of, tls_of_settings
from raftkv.cli.exits import Exit, Failure, bad_arguments
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Integer, Settings, flag, settings_of
from raftkv.cli.progress import Progress
from raftkv.cli.restore_options import keep_leases_option, keep_revision_option, skip_entry_option
from raftkv.errors import STALE_SNAPSHOT, DataLoss, DeadlineExceeded, Outcome, RequestError, Unavailable
from raftkv.pb import paths

STDOUT = Path("-")
REVISIONS_MAX = 10**15
SAVE_EXAMPLES = """
raftkv --endpoints 10.0.0.1:2379 snapshot save backup.db
raftkv snapshot save --data-dir n1.raftkv backup.db        save the data of a stopped server
raftkv snapshot save - | gzip > backup.db.gz
"""
STATUS_EXAMPLES = "raftkv snapshot status backup.db -w table\n"
RESTORE_EXAMPLES = """
raftkv snapshot restore backup.db --name n1 --data-dir n1.raftkv \\
    --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380 \\
    --initial-advertise-peer-urls http://10.0.0.1:2380
"""

snapshot = LazyGroup(
    "snapshot",
    help="Save, check and restore snapshots.",
    examples=SAVE_EXAMPLES.lstrip("\n") + STATUS_EXAMPLES + RESTORE_EXAMPLES.lstrip("\n"),
)


@snapshot.subcommand("save", "Save a snapshot of one server to a file.", examples=SAVE_EXAMPLES)
@positional_args("FILE", "snapshot save expects one argument")
@click.option(
    "--data-dir",
    default="",
    metavar="DIR",
    help="Save a snapshot from DIR, the data directory of a stopped server, instead of a running server.",
)
@flag("--allow-stale", help="If no member has a quorum, accept a snapshot that might lack acknowledged writes.")
@skip_entry_option
def save(settings: Settings, arguments: tuple[str, ...], data_dir: str, allow_stale: bool, skip_entry: str) -> None:
    """Save a snapshot of one server to FILE, and check its digest. An incomplete file is removed. If FILE is -, the
    snapshot is written to stdout, and only the exit code tells whether it is complete.

    The snapshot comes from the first member with a quorum, and has every acknowledged write. With --data-dir, it
    has every write that the stopped server has stored, including its log.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM must also remove an incomplete file.
    path = Path(arguments[0])
    if path == STDOUT and sys.stdout.isatty():
        raise bad_arguments("a snapshot is not written to a terminal; allowed: a file name, or - with a pipe")
    if skip_entry and not data_dir:
        raise bad_arguments("--skip-entry is given without --data-dir; allowed: with the data of a stopped server")
    version = ""
    with nullcontext() if path == STDOUT else _file_errors(path), Progress() as progress:
        if data_dir:
            progress.show(f"copying the data in {data_dir}")
            _save_stopped(path, Path(data_dir), skip_entry)
        else:
            version = _save_running(path, settings, progress, allow_stale=allow_stale)
    if path == STDOUT:
        return
    click.echo(f"Snapshot saved at {path}")
    if version:
        click.echo(f"Server version {version}")


def _destination(path: Path) -> AbstractContextManager[BinaryIO]:
    from raftkv.client.snapshot_file import written_whole

    return nullcontext(sys.stdout.buffer) if path == STDOUT else written_whole(path)


def _save_running(path: Path, settings: Settings, progress: Progress, *, allow_stale: bool) -> str:
    """Like `_download`, from the first endpoint that works. If none can be reached, wait for the dial timeout."""
    from raftkv.net.caller import PAUSE_BETWEEN_ROUNDS_S, NoConnection

    deadline = time.monotonic() + settings.dial_timeout
    servers = [replace(settings, endpoints=(endpoint,)) for endpoint in _freshest_first(settings)]
    while True:
        refusals: list[tuple[str, RequestError]] = []
        for server in servers:
            try:
                return _download(path, server, progress, allow_stale=allow_stale)
            except RequestError as error:
                refusals.append((server.endpoints[0], error))
        if time.monotonic() >= deadline or not all(isinstance(error, NoConnection) for _, error in refusals):
            break
        time.sleep(PAUSE_BETWEEN_ROUNDS_S)
    if len(servers) == 1:
        raise refusals[0][1]
    reasons = (f"{at}: {error.message.removeprefix(f'cannot connect to {at}: ')}" for at, error in refusals)
    raise Failure(f"no server has delivered a snapshot: {'; '.join(reasons)}")


def _freshest_first(settings: Settings) -> list[str]:
    endpoints = settings.order.of(settings.endpoints)
    if len(endpoints) == 1:
        return endpoints
    statuses = dict(zip(endpoints, call_each(settings, endpoints, paths.STATUS), strict=True))
    return sorted(endpoints, key=lambda endpoint: _staleness(statuses[endpoint]))


def _staleness(status: Any) -> tuple[int, int]:
    """Return an endpoint's sort key. Members with a leader come first, then the others by descending applied index."""
    if isinstance(status, RequestError):
        return 2, 0
    return (0, 0) if status.leader else (1, -status.raftAppliedIndex)


def _download(path: Path, settings: Settings, progress: Progress, *, allow_stale: bool) -> str:
    """Save a snapshot from a single endpoint. Returns the server's version, if it sends one."""
    from raftkv.client.snapshot_file import SnapshotFile, lacks_quorum

    with _destination(path) as file, closing(_pieces(settings, allow_stale=allow_stale)) as responses:
        whole = SnapshotFile(file)
        progress.describe = lambda: f"received {whole.size // 10**6:,} MB" if whole.size else ""
        version = ""
        try:
            for response in responses:
                whole.write(response.blob)
                version = response.version
            whole.finish()
        except RequestError as error:
            if path == STDOUT and whole.size:  # Another endpoint cannot continue what was written.
                raise Failure(f"the snapshot on stdout is incomplete: {error.message}") from None
            if lacks_quorum(error):
                raise Unavailable(
                    f"{STALE_SNAPSHOT}; --allow-stale accepts that", outcome=Outcome.NOT_APPLIED
                ) from None
            raise
        return version


def _pieces(settings: Settings, *, allow_stale: bool) -> Generator[Any, None, None]:
    """Yield the snapshot responses of a single endpoint. There is no time limit while the server answers pings."""
    from raftkv.client.snapshot_file import snapshot_request
    from raftkv.net.caller import NoConnection, summary
    from raftkv.pb.rpc_pb2 import SnapshotResponse

    request, metadata = snapshot_request(allow_stale=allow_stale)
    try:
        with caller_of(settings) as caller, caller.stream(settings.endpoints[0], paths.SNAPSHOT, metadata) as stream:
            stream.send(request)
            stream.finish()
            while (message := stream.read()) is not None:
                yield SnapshotResponse.FromString(message)
    except NoConnection as refusal:
        raise summary(settings.endpoints, [refusal], tls_of_settings(settings)) from None


def _save_stopped(path: Path, data_dir: Path, skip_entry: str) -> None:
    """Save a snapshot from the files of a stopped server."""
    from raftkv.offline.restoring import snapshot_of_member
    from raftkv.state.machine.skipping import Skips

    skips = Skips.parse(skip_entry)
    scratch = Path(tempfile.gettempdir()) if path == STDOUT else path.parent
    with _destination(path) as file, snapshot_of_member(data_dir, scratch, skips) as pieces:
        file.writelines(pieces)


@contextmanager
def _file_errors(path: Path) -> Iterator[None]:
    """Convert an error in reading or writing a snapshot file to the error message of etcdctl."""
    try:
        yield
    except DeadlineExceeded:
        raise
    except OSError as error:
        what = (error.strerror or str(error)).lower()
        if path.exists() and error.errno == errno.EINVAL:
            raise Failure(f"{path} is not a regular file; allowed: a file, or - for stdout", Exit.CANCELED) from None
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO):
            raise Failure(f"could not write {path}: {what}", Exit.CANCELED) from None
        raise Failure(f"could not open {path}.part (open {path}.part: {what})", Exit.CANCELED) from None
    except DataLoss as error:
        raise Failure(error.message, Exit.CANCELED) from None


@snapshot.subcommand(
    "restore", "Create the data directory of a new member from a snapshot.", examples=RESTORE_EXAMPLES, extra="server"
)
@positional_args("FILE", "snapshot restore requires exactly one argument")
@click.option("--data-dir", default="", metavar="DIR", help="Data directory to create.  [default: NAME.raftkv]")
@click.option("--name", default="default", metavar="NAME", help="Name of this member.  [default: default]")
@click.option(
    "--initial-cluster",
    default="",
    metavar="NAME=URL,...",
    help="Names and peer URLs of all members of the new cluster.  [default: only this member]",
)
@click.option(
    "--initial-cluster-token",
    default="",
    metavar="TOKEN",
    help="Cluster token of the new cluster.  [default: the default of `raftkv serve`]",
)
@click.option(
    "--initial-advertise-peer-urls",
    default="",
    metavar="URLS",
    help="Peer URLs of this member to advertise.  [default: the default of `raftkv serve`]",
)
@flag(
    "--skip-hash-check",
    help="Accept a FILE without an integrity hash. For state/data.mdb in the data directory of a stopped "
    "server, the log of this server is read as well.",
)
@flag(
    "--without-log",
    help="Accept a data.mdb whose log is missing or damaged, and lose the writes of about the last second.",
)
@skip_entry_option
@keep_revision_option
@keep_leases_option
@click.option(
    "--bump-revision",
    type=Integer(),
    default=0,
    metavar="N",
    help="Let the revision jump by at least N. It passes all lost revisions without this flag.",
)
@flag("--mark-compacted", help="Also compact the history of the snapshot.")
# etcdctl's flag `--wal-dir` has no effect, because the log is always in the data directory. `--initial-memory-map-size`
# is a setting of etcd's database.
@click.option("--wal-dir", hidden=True, expose_value=False)
@click.option("--initial-memory-map-size", hidden=True, expose_value=False)
def restore(
    ctx: click.Context,
    arguments: tuple[str, ...],
    data_dir: str,
    name: str,
    initial_cluster: str,
    initial_cluster_token: str,
    initial_advertise_peer_urls: str,
    skip_hash_check: bool,
    without_log: bool,
    skip_entry: str,
    keep_revision: bool,
    keep_leases: bool,
    bump_revision: int,
    mark_compacted: bool,
) -> None:
    """Restore FILE, a snapshot of raftkv or etcd, into the data directory of one member of a new cluster.

    Run this once for each member, with the same FILE and --initial-cluster, and start each with the flags of its
    restore. Keys and history come from the snapshot; members, alarms and cluster ID are new.

    Clients can keep running. The revision jumps ahead, so that Kubernetes reads all keys again, and new fencing tokens
    are larger than all earlier ones. Leases run for one more TTL, and cannot be renewed.
    """
    settings_of(ctx)
    if bump_revision > REVISIONS_MAX:
        raise bad_arguments(f"--bump-revision: {bump_revision}; allowed: up to {REVISIONS_MAX}")
    path = _existing(arguments[0], "open")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # SIGTERM must also remove an incomplete copy.

    from raftkv.config import DEFAULT_PEER_URL, DEFAULT_TOKEN, ServerConfig, parse_initial_cluster, parse_urls
    from raftkv.offline.restoring import restore as make_data_dir
    from raftkv.state.machine.jumps import JumpOptions

    if keep_revision and (bump_revision or mark_compacted):
        raise bad_arguments("--keep-revision is given with --bump-revision or --mark-compacted; allowed: one of them")
    fencing = JumpOptions(
        keeps_revision=keep_revision,
        keeps_leases=keep_leases,
        bump_revision=bump_revision,
        marks_compacted=mark_compacted,
    )
    peer_urls = parse_urls(initial_advertise_peer_urls or DEFAULT_PEER_URL, flag="--initial-advertise-peer-urls")
    config = ServerConfig(
        name=name,
        data_dir=Path(data_dir or f"{name}.raftkv"),
        initial_advertise_peer_urls=peer_urls,
        initial_cluster=parse_initial_cluster(initial_cluster) if initial_cluster else {},
        initial_cluster_token=initial_cluster_token or DEFAULT_TOKEN,
        skip_entry=skip_entry,
    )
    config.check_first_start()
    with Progress() as progress:
        progress.show(f"reading {path}")
        identity = make_data_dir(
            path,
            config,
            skip_hash_check=skip_hash_check,
            without_log=without_log,
            fencing=fencing,
            progress=progress.show,
        )
    click.echo(
        f"restored {path} to {config.data_dir}: member {identity.member_id:x} ({name}) of cluster {identity.cluster_id:x}",
        err=True,
    )
    user = config.data_dir.absolute().parent.stat().st_uid
    if user != 0 and os.geteuid() == config.data_dir.stat().st_uid == 0:
        click.echo(f"if the member does not run as root, first run: chown -R {user} {config.data_dir}", err=True)


@snapshot.subcommand(
    "status", "Verify a snapshot file, and show its hash, revision and size.", examples=STATUS_EXAMPLES, extra="server"
)
@positional_args("FILE", "snapshot status requires exactly one argument")
def status(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Verify the whole snapshot FILE, and show its hash, revision, number of keys, size and version."""
    path = _existing(arguments[0], "stat")

    from raftkv.cli.printers import SavedSnapshot, printer
    from raftkv.state.machine.restoring import snapshot_status

    show = printer(settings, "snapshot_status")
    with Progress() as progress:
        progress.show(f"reading {path}")
        found = snapshot_status(path, accepts_database=True, progress=progress.show)
    if not found.has_digest:
        click.echo(f"{path} is a database file without a hash: snapshot restore needs --skip-hash-check", err=True)
    summary = found.summary
    show(
        SavedSnapshot(
            hash=summary.hash,
            revision=summary.revision,
            keys=summary.keys,
            size=found.size,
            version=found.version,
        )
    )


def _existing(text: str, what: str) -> Path:
    """Return the path of an existing file, or raise Failure with the error message of etcdctl."""
    path = Path(text)
    if not path.is_file():
        if text == "-":
            raise Failure("a snapshot cannot be read from stdin; allowed: the name of an uncompressed file")
        reason = "not a regular file" if path.exists() else "no such file or directory"
        reason = "is a directory" if path.is_dir() else reason
        raise Failure(f"{what} {text}: {reason}")
    return path
