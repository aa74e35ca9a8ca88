"""`raftkv doctor`: finds problems that would turn the next failure into an outage, or checks if a member may stop.

Each member sends a *report* of its state, and `Cluster` combines them. A `Finding` has a problem (`what`), its
consequence (`why`) and a fix (`mend`). A *zone* is an availability zone.
"""

from __future__ import annotations

import json
import time
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from raftkv.cli.exits import Exit, Failure, bad_arguments
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Duration, Settings, flag, wants_json

if TYPE_CHECKING:
    from raftkv.cli.diagnosis.reports import Reports
    from raftkv.diagnosis.doctor.cluster import Cluster, Member
    from raftkv.diagnosis.doctor.finding import Finding
    from raftkv.diagnosis.doctor.quorum import StopVerdict

CANNOT_TELL = Exit.USAGE
"""Exit code if no member answers or --may-stop has no result. A critical finding has the same exit code."""
ASK_AGAIN_S = 1.0

EXAMPLES = """
raftkv doctor                                   prints one line if the cluster is healthy
raftkv doctor --json
raftkv doctor || page-somebody                  alert somebody if there is a problem
raftkv doctor --may-stop n2 && ssh n2 reboot    reboot n2 if the cluster can continue without it
raftkv doctor --may-stop n2 --wait 10m          wait up to ten minutes until the cluster can continue without n2
raftkv doctor --may-stop a1 --may-stop a2       check whether both may be down at the same time
"""


@command("doctor", examples=EXAMPLES)
@positional_args("", "doctor command does not accept argument")
@click.option(
    "--may-stop",
    metavar="MEMBER",
    multiple=True,
    help="Only check whether the cluster can continue without this member (name or ID). Repeat it to check several together.",
)
@click.option(
    "--wait",
    "wait_s",
    type=Duration(),
    help="With --may-stop: maximum time to wait until the cluster can continue without the member.",
)
@flag("--json", "as_json", help="Print JSON, as with -w json.")
def doctor(
    ctx: click.Context, settings: Settings, may_stop: tuple[str, ...], wait_s: float | None, as_json: bool
) -> None:
    """Find problems that would turn the next failure into an outage.

    Checks whether the failure of a single host, disk, address or zone would cost the quorum, what else could delay or
    prevent a failover, and whether grpcio can call each endpoint. Each finding comes with its consequence and a fix.

    Exit code 0: no problems; 1: the next failure would have consequences; 2: the next failure would stop the service,
    the service has already stopped, or no member answers.
    """
    if wait_s is not None and not may_stop:
        raise bad_arguments("--wait requires --may-stop")
    as_json |= wants_json(settings)

    from raftkv.cli.diagnosis import through_grpcio
    from raftkv.cli.diagnosis.reports import Reports
    from raftkv.diagnosis.doctor.spares import replacements
    from raftkv.diagnosis.why.timeline import merge

    with Reports(settings) as reports:
        try:
            if may_stop:
                ctx.exit(_show_verdict(*verdict_within(wait_s or 0.0, reports, *may_stop), as_json))
            cluster = reports.ask()
        except Failure as failure:
            raise Failure(failure.message, CANNOT_TELL) from None
        if any(member.answer is None and not member.is_voter for member in cluster.members):
            # The members' event logs show whether a learner has automatically replaced the silent member.
            cluster = replace(cluster, replaced=replacements(merge(reports.records()), time.time()))
        of_grpcio = through_grpcio.findings(settings, reports.reached)
    ctx.exit(_examine(cluster, of_grpcio, as_json))


def _examine(cluster: Cluster, of_grpcio: list[Finding], as_json: bool) -> int:
    """Print the problems that were found, and return the exit code."""
    from raftkv.diagnosis.doctor import backups, zone_loss
    from raftkv.diagnosis.doctor.finding import Level, is_healthy
    from raftkv.diagnosis.doctor.summary import examine, finding_as_json, summary

    findings = examine(cluster) + of_grpcio
    if as_json:
        click.echo(
            json.dumps(
                summary(cluster) | {"healthy": is_healthy(findings), "findings": [*map(finding_as_json, findings)]}
            )
        )
    elif is_healthy(findings):
        # `spare` is the number of further voters that may fail.
        more = "1 more may fail" if cluster.spare == 1 else f"{cluster.spare} more may fail"
        if zones := zone_loss.in_words(cluster):
            more += f"; {zones}"
        elif cluster.without_zone:
            more += "; the loss of a zone cannot be judged"
        elif cluster.zones:
            more += f"; all are in zone {cluster.zones[0]}"
        click.echo(f"healthy: {cluster.name_of(cluster.leader)} leads {len(cluster.members)} members, {more}")
    if not as_json:
        for finding in findings:
            click.echo(click.style(finding.what, fg="red" if finding.level is Level.CRITICAL else "yellow", bold=True))
            click.echo(f"    {finding.why}")
            click.echo(f"    {click.style(finding.mend, fg='cyan')}")
        if backup := backups.in_words(cluster):
            click.echo(backup)
    return max((finding.level for finding in findings), default=0)


def verdict_within(wait_s: float, reports: Reports, *names: str) -> tuple[list[Member], StopVerdict]:
    """Return whether the cluster can continue without these members. Asks again for up to `wait_s` if waiting might help.

    A leader that has just started reports no lag in seconds, and under load members always lack the latest entries. They
    count if the next poll, a second later, shows that they have applied them. This poll is also made without time to wait.

    Raises:
        Failure: the members do not answer, or no member has one of these names.
    """
    from raftkv.cli.diagnosis.reports import NoAnswer
    from raftkv.diagnosis.doctor.quorum import may_stop

    end = time.monotonic() + wait_s
    told = ""
    earlier: Cluster | None = None
    while True:
        try:
            cluster = reports.ask()
        except NoAnswer as failure:
            if time.monotonic() >= end:
                raise
            why, earlier = failure.message, None
        else:
            members = _named(cluster, names)
            verdict = may_stop(cluster, *members, applied_index=(earlier or cluster).applied_index)
            is_open = earlier is None and may_stop(cluster, *members).may_stop
            if verdict.may_stop or verdict.is_final or (time.monotonic() >= end and not is_open):
                return members, verdict
            why, earlier = told if is_open else verdict.why, cluster
        if why != told:
            click.echo(f"waiting: {why}", err=True)
            told = why
        time.sleep(ASK_AGAIN_S)


def _named(cluster: Cluster, names: tuple[str, ...]) -> list[Member]:
    """Return the members with these names or IDs, each of them once."""
    found = {}
    for name in names:
        member = cluster.named(name)
        if member is None:
            allowed = ", ".join(one.name for one in cluster.members)
            raise Failure(f'invalid value for --may-stop: no member "{name}"; allowed: {allowed}')
        found[member.node] = member
    return list(found.values())


def _show_verdict(members: list[Member], verdict: StopVerdict, as_json: bool) -> int:
    """Print whether the members may be stopped, and return the exit code."""
    from raftkv.wording import listed

    names = [one.name for one in members]
    if as_json:
        click.echo(
            json.dumps({"member": names[-1], "members": names, "may_stop": verdict.may_stop, "why": verdict.why})
        )
    else:
        click.echo(f"{listed(names)} {'may' if verdict.may_stop else 'must not'} be stopped: {verdict.why}")
    return Exit.OK if verdict.may_stop else Exit.FAILED
