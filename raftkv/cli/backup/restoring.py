"""`raftkv backup restore`, `take-over` and `lost`: the commands for the day of a disaster.

The docstring of `raftkv.backup` defines timelines, stamps, the standby and the take-over. The revision *jumps* after a
restore, as with etcd's `--bump-revision`, and `JumpOptions` has the options for that (`raftkv.state.machine.jumps`).
"""

from __future__ import annotations

import base64
import functools
import json
import math
import os
import shlex
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli import goformat
from raftkv.cli.backup.common import confirm, key_file_option, showing_progress, work_dir_option
from raftkv.cli.clients import await_dns, caller_of
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Integer, Settings, flag, wants_json
from raftkv.cli.restore_options import keep_leases_option, keep_revision_option, skip_entry_option

if TYPE_CHECKING:
    from raftkv.backup.lost import LostWrite
    from raftkv.backup.restore import Restored
    from raftkv.config import ServerConfig
    from raftkv.pb.backup_pb2 import Stamp
    from raftkv.state.machine.jumps import JumpOptions

OLD_CLUSTER_S = 1.5
"""Time in which a member of the old cluster must answer a read to prevent a take-over."""

RESTORE_EXAMPLES = """
raftkv backup restore s3://backups/raftkv --name n1                     the latest state
raftkv backup restore /mnt/backups/raftkv --revision 1234
raftkv backup restore s3://backups/raftkv --time '2026-05-22 14:03 Europe/Berlin'
"""
TAKE_OVER_EXAMPLES = """
raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 backup take-over /var/backups/raftkv \\
    --name b1 --initial-advertise-peer-urls http://10.1.0.1:2380 \\
    -- --listen-client-urls http://0.0.0.0:2379 --listen-peer-urls http://0.0.0.0:2380
"""
LOST_EXAMPLES = "raftkv backup lost s3://backups/raftkv /mnt/n1.raftkv /mnt/n2.raftkv -w json > lost.json\n"


@dataclass(frozen=True, kw_only=True)
class _NewMember:
    """The flags that describe the member of the new cluster."""

    data_dir: str
    name: str
    peer_urls: str
    keep_revision: bool
    keep_leases: bool
    skip_entry: str

    def config(self) -> ServerConfig:
        from raftkv.config import DEFAULT_PEER_URL, ServerConfig, parse_urls

        urls = parse_urls(self.peer_urls or DEFAULT_PEER_URL, flag="--initial-advertise-peer-urls")
        data_dir = Path(self.data_dir or f"{self.name}.raftkv")
        return ServerConfig(
            name=self.name, data_dir=data_dir, initial_advertise_peer_urls=urls, skip_entry=self.skip_entry
        )

    def fencing(self) -> JumpOptions:
        from raftkv.state.machine.jumps import JumpOptions

        return JumpOptions(keeps_revision=self.keep_revision, keeps_leases=self.keep_leases)


def _new_member_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the flags of `_NewMember` to a command, which receives them as `member`."""

    @functools.wraps(function)
    def collected(*context: object, **given_flags: Any) -> None:
        member = _NewMember(**{name: given_flags.pop(name) for name in _NewMember.__annotations__})
        function(*context, member=member, **given_flags)

    options = (
        click.option("--data-dir", default="", metavar="DIR", help="Data directory to create.  [default: NAME.raftkv]"),
        click.option("--name", default="default", metavar="NAME", help="Name of this member.  [default: default]"),
        click.option(
            "--initial-advertise-peer-urls",
            "peer_urls",
            default="",
            metavar="URLS",
            help="Peer URLs of this member to advertise.  [default: the default of `raftkv serve`]",
        ),
        keep_revision_option,
        keep_leases_option,
        skip_entry_option,
    )
    return functools.reduce(lambda inner, option: option(inner), reversed(options), collected)


@command("restore", examples=RESTORE_EXAMPLES)
@positional_args("ARCHIVE", "backup restore needs one argument: a directory, or s3://BUCKET/NAME")
@click.option("--revision", type=Integer(minimum=1, what="a revision"), help="Restore the state at this revision.")
@click.option("--time", "moment", metavar="TIME", help="Restore the state at '2026-05-22 14:03 +02:00', or '10m ago'.")
@click.option("--timeline", type=Integer(minimum=1), help="Timeline to restore, if several contain the state.")
@_new_member_options
@key_file_option
def restore(
    settings: Settings,
    arguments: tuple[str, ...],
    revision: int | None,
    moment: str | None,
    timeline: int | None,
    member: _NewMember,
    key_file: str,
) -> None:
    """Restore ARCHIVE to the data directory of a new cluster with one member. Start it with `raftkv serve`, and the
    other members with --join. The archive is only read.

    Without --revision and --time, the latest state is restored. The revision jumps ahead, so that
    Kubernetes reads all keys again, and new fencing tokens are larger than all earlier ones. Leases run for one more
    TTL, and cannot be renewed.
    """
    is_json = wants_json(settings)
    if revision is not None and moment is not None:
        raise bad_arguments("--revision and --time are both given; allowed: one of them")

    from raftkv.backup import restore as restoring
    from raftkv.backup.archive import Archive
    from raftkv.backup.replay import Target
    from raftkv.backup.times import parse_moment

    config, fencing = member.config(), member.fencing()
    with restoring.marking_failure(config), showing_progress() as progress:
        target = Target(revision=revision or 0, time=math.inf if moment is None else parse_moment(moment, time.time()))
        with closing(Archive.at(arguments[0], key_file)) as archive:
            result = restoring.restore(archive, config, target, fencing, timeline=timeline or 0, progress=progress)
    _show(result, config, is_json)


@command("take-over", examples=TAKE_OVER_EXAMPLES)
@positional_args("ARCHIVE [-- SERVE-FLAG...]", "backup take-over needs an argument: a directory, or s3://BUCKET/NAME")
@work_dir_option
@_new_member_options
@key_file_option
@flag("--yes", help="Do not ask for a confirmation.")
@flag("--force", help="Do not check whether the old cluster still answers.")
@flag("--without-archive", help="Use only the work directory, because the archive cannot be read.")
@flag("--prepare-only", help="Create the data directory, but do not start the member.")
def take_over(
    settings: Settings,
    arguments: tuple[str, ...],
    work_dir: str,
    member: _NewMember,
    key_file: str,
    yes: bool,
    force: bool,
    without_archive: bool,
    prepare_only: bool,
) -> None:
    """Turn the standby of `raftkv backup run` on this host into a new cluster with one member, and run that member.

    --endpoints are those of the old cluster, which must not answer. The command first says from which moment writes
    might be missing, and asks for a confirmation. The archive then belongs to the new cluster. The flags after -- are
    passed to `raftkv serve`, and so is --secret-file.
    """
    is_json = wants_json(settings)
    address, *serve_flags = arguments
    if serve_flags and (prepare_only or not serve_flags[0].startswith("-")):
        raise bad_arguments(f'"{serve_flags[0]}" is not used; allowed: flags of raftkv serve, without --prepare-only')
    if settings.secret_file and not prepare_only:  # A later flag replaces it.
        serve_flags = [f"--secret-file={settings.secret_file}", *serve_flags]
    if "endpoints" not in settings.chosen and not force:
        raise bad_arguments("the old cluster cannot be checked; pass its --endpoints, or --force")

    from raftkv.backup import take_over as taking
    from raftkv.backup.archive import Archive
    from raftkv.backup.ownership import ContactDetector
    from raftkv.backup.restore import marking_failure
    from raftkv.backup.times import format_time
    from raftkv.backup.work_directory import WorkDirectory

    config = member.config()
    if not Path(work_dir).is_dir():
        raise Failure(f"there is no directory {work_dir}; allowed: the --work-dir of raftkv backup run")
    work = WorkDirectory(Path(work_dir))
    watch = ContactDetector(work)
    if not force:
        _check_gone(settings)
    with marking_failure(config), closing(Archive.at(address, key_file)) as archive, showing_progress() as progress:

        def check_silent() -> None:
            if not force and (why := watch.sign_of_life()):
                raise Failure(f"the old cluster still {why}; stop it first, or pass --force")

        def ask(reached: Stamp) -> None:
            progress("", 0, 0)
            check_silent()
            click.echo(
                f"Every write that was acknowledged before {format_time(reached.begin)} is here (revision "
                f"{reached.revision}). Later writes might be missing.",
                err=True,
            )
            confirm("Take over?", is_confirmed=yes)
            check_silent()  # The cluster might have returned while the person was thinking.

        result = taking.take_over(
            None if without_archive else archive,
            work,
            config,
            member.fencing(),
            confirm=ask,
            progress=progress,
        )
    _show(result, config, is_json, serve_flags)
    if not prepare_only:
        sys.stdout.flush()
        # A new process has the signal handlers, the limits and the threads of `raftkv serve`, and nothing else.
        os.execv(sys.executable, [sys.executable, "-m", "raftkv", *_serve(config), *serve_flags])  # noqa: S606


def _check_gone(settings: Settings) -> None:
    """Raise Failure unless every member of the old cluster is unreachable or has no quorum."""
    from raftkv.backup.ownership import sign_of_life
    from raftkv.net.caller import ask_all
    from raftkv.pb import paths
    from raftkv.pb.backup_pb2 import ReadRequest

    def read(endpoint: str) -> object:
        with caller_of(replace(settings, command_timeout=OLD_CLUSTER_S), [endpoint]) as caller:
            return caller.ask(endpoint, paths.BACKUP_READ, ReadRequest(), OLD_CLUSTER_S)

    await_dns(settings, share=1)  # A slow name server must not make a running cluster look dead.
    for endpoint, answer in zip(settings.endpoints, ask_all(settings.endpoints, read), strict=True):
        if how := sign_of_life(answer):
            raise Failure(f"the old cluster still {how} at {endpoint}; stop it first, or pass --force")
        click.echo(f"{endpoint}: {answer}", err=True)


def _serve(config: ServerConfig) -> list[str]:
    urls = ",".join(config.peer_urls)
    return ["serve", "--name", config.name, "--data-dir", str(config.data_dir), "--initial-advertise-peer-urls", urls]


def _show(result: Restored, config: ServerConfig, is_json: bool, serve_flags: Sequence[str] = ()) -> None:
    from raftkv.backup.times import format_time

    reached = result.reached
    if is_json:
        fields = {"timeline": result.timeline, "restored_revision": reached.revision, "complete_at": reached.begin}
        new = {"revision": result.revision, "cluster_id": f"{result.cluster_id:x}", "notes": list(result.notes)}
        click.echo(json.dumps(fields | new))
        return
    click.echo(
        f"restored revision {reached.revision} to {config.data_dir}, with every write from before {format_time(reached.begin)}"
    )
    click.echo(f"the new cluster {result.cluster_id:x} begins at revision {result.revision} or later")
    if config.data_dir.name == "node" and config.name.endswith("@local"):  # The names of `raftkv.member`.
        member_dir = config.data_dir.absolute().parent
        click.echo(f"to run it: raftkv.member({str(member_dir)!r}), whose endpoint is unix://{member_dir / 'kv.sock'}")
    else:
        click.echo(f"to run it: raftkv {shlex.join([*_serve(config), *serve_flags])}")
        click.echo(
            "restore on one host only: the other members need empty data directories, and --join or raftkv member add"
        )
    for note in result.notes:
        click.echo(note)


@command("lost", examples=LOST_EXAMPLES)
@positional_args(
    "ARCHIVE DATA-DIR [DATA-DIR]...", "backup lost needs an archive, and the data directories of the old members"
)
@click.option(
    "--after-revision",
    type=Integer(minimum=1, what="a revision"),
    help="The revision that was restored.  [default: that of the take-over]",
)
@key_file_option
@skip_entry_option
def lost(
    settings: Settings, arguments: tuple[str, ...], after_revision: int | None, key_file: str, skip_entry: str
) -> None:
    """List the writes that the stopped members of the old cluster have, and that a take-over or a restore lacks.

    The list is complete with the disks of a majority. It can contain writes whose response never reached a client. A
    question mark means that the disks do not show whether the write was committed. With -w json, each line is an
    object. Nothing is changed, but $TMPDIR needs room for three copies of the database.
    """
    from raftkv.backup.archive import Archive
    from raftkv.backup.lost import find_loss
    from raftkv.state.machine.skipping import Skips

    is_json, skips = wants_json(settings), Skips.parse(skip_entry)
    with (
        closing(Archive.at(arguments[0], key_file)) as archive,
        tempfile.TemporaryDirectory(prefix="raftkv-lost-") as scratch,
        ExitStack() as opened,
    ):
        with showing_progress() as progress:
            data_dirs = [Path(path) for path in arguments[1:]]
            loss = find_loss(archive, data_dirs, after_revision or 0, Path(scratch), opened, progress, skips)
        count = 0
        for write in loss.writes:
            count += 1
            click.echo(json.dumps(_as_json(write)) if is_json else _as_line(write))
    for change in loss.users:
        click.echo(json.dumps({"users": change}) if is_json else change)
    click.echo(f"lost changes of keys after revision {loss.after_revision}: {count:,}", err=True)
    for warning in loss.warnings:
        click.echo(f"warning: {warning}", err=True)


def _as_json(write: LostWrite) -> dict[str, Any]:
    kv = write.kv
    change = {"value": base64.b64encode(kv.value).decode(), "lease": kv.lease} if kv.version else {"deleted": True}
    key = base64.b64encode(kv.key).decode()
    return {"revision": kv.mod_revision or None, "key": key, **change, "is_certain": write.is_certain}


def _as_line(write: LostWrite) -> str:
    kv = write.kv
    key, value = goformat.quote(kv.key).decode(), goformat.quote(kv.value).decode()
    change = f"put {key} {value}" if kv.version else f"del {key}"
    return f"{kv.mod_revision or '':>10}{' ' if write.is_certain else '?'} {change}"
