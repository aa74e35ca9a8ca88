"""Requests a status report from every member of the cluster. The given endpoints are asked first, and then all other
members of the cluster. The result also names the members that did not answer in time.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Self

from raftkv.cli.answers import PARALLEL_MAX
from raftkv.cli.exits import Failure
from raftkv.cli.options import Settings
from raftkv.cli.rpc import Connection
from raftkv.diagnosis.doctor.cluster import OLDER, Answer, Cluster, assembled
from raftkv.diagnosis.why.timeline import Bounds, Record, parse_record
from raftkv.errors import USER_NAME_EMPTY, Code, RequestError, Unimplemented
from raftkv.pb import rpc_pb2

ANSWER_WAIT_S = 2.0
"""Timeout of a request, in seconds. The timeout is short, so that the diagnosis of a failure does not have to wait long
for a node that hangs.
"""
DIAL_WAIT_S = 0.5


class NoAnswer(Failure):
    """Raised if no member answers."""


class Reports:
    """Collects reports repeatedly over the same connections. Use this class as a context manager, which closes the
    connections at the end.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = impatient(settings)
        self._connections: dict[str, Connection] = {}
        self._members: dict[int, rpc_pb2.Member] = {}
        self._pool = ThreadPoolExecutor(PARALLEL_MAX)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._pool.shutdown()
        for connection in self._connections.values():
            connection.close()

    def ask(self) -> Cluster:
        """Return the current state of the cluster.

        Raises:
            NoAnswer: no member answers.
            Failure: members refuse to answer, or belong to different clusters.
        """
        answers: dict[int, Answer] = {}
        refusals: dict[str, RequestError] = {}
        known = [url for member in self._members.values() for url in urls_of(member)]
        self._ask(known or self._settings.endpoints, answers, refusals)
        if known and not answers:
            self._ask(self._settings.endpoints, answers, refusals)
        if not answers:
            raise _nobody(refusals)
        clusters = {one.report.header.cluster_id: one.report.name for one in answers.values()}
        if len(clusters) > 1:
            told = ", ".join(f"{name} is of cluster {cluster:x}" for cluster, name in clusters.items())
            raise Failure(
                f"these nodes are of different clusters: {told}; restore all members from the same snapshot, or name the endpoints of one cluster"
            )
        newest = max((one.report for one in answers.values()), key=lambda report: report.applied_index)
        self._members = {member.ID: member for member in newest.members}
        others = [url for node, member in self._members.items() if node not in answers for url in urls_of(member)]
        self._ask([url for url in others if without_scheme(url) not in refusals], answers, refusals)
        return assembled(list(answers.values()), self._troubles(answers, refusals))

    def records(self) -> list[Record]:
        """Return the flight records of the members that answer."""
        names = {without_scheme(url): member.name for member in self._members.values() for url in urls_of(member)}
        found = self._pool.map(self._record, [at for at in names if at in self._connections])
        by_name = {record.node: record for record in found if record is not None}
        return list(by_name.values())

    def _record(self, endpoint: str) -> Record | None:
        asked_at = time.time()
        try:
            answer = self._connections[endpoint].flight_record()
        except RequestError:
            return None
        bounds = Bounds(at=answer.clock, low=answer.clock - time.time(), high=answer.clock - asked_at)
        return parse_record(answer.lines, source=endpoint, node=answer.name, is_cut=answer.is_cut, reader=bounds)

    def _ask(self, endpoints: Iterable[str], answers: dict[int, Answer], refusals: dict[str, RequestError]) -> None:
        """Request the reports of all endpoints in parallel."""
        targets = {without_scheme(endpoint): endpoint for endpoint in endpoints}
        for bare, endpoint in targets.items():
            if bare not in self._connections:
                self._connections[bare] = Connection(self._settings, [endpoint])
        for bare, outcome in zip(targets, self._pool.map(self._ask_one, targets), strict=True):
            if isinstance(outcome, RequestError):
                refusals[bare] = outcome
            else:
                answers[outcome.report.header.member_id] = outcome

    def _ask_one(self, endpoint: str) -> Answer | RequestError:
        asked_at = time.time()
        try:
            report = self._connections[endpoint].node_report()
        except RequestError as error:
            return error
        return Answer(report=report, asked_at=asked_at, answered_at=time.time())

    def _troubles(self, answers: dict[int, Answer], refusals: dict[str, RequestError]) -> dict[int, str]:
        troubles = {}
        for node, member in self._members.items():
            found = [(url, refusals[without_scheme(url)]) for url in urls_of(member) if without_scheme(url) in refusals]
            if node not in answers and found:
                is_older = any(isinstance(error, Unimplemented) for _, error in found)
                troubles[node] = (
                    OLDER if is_older else "; ".join(f"{without_scheme(url)}: {text_of(e)}" for url, e in found)
                )
        return troubles


def urls_of(member: rpc_pb2.Member) -> Sequence[str]:
    """Return the URLs at which a member answers requests for its report. The reports of a member that is embedded in an
    application are available at its peer URLs, because this member has no client URLs.
    """
    return member.clientURLs or (member.peerURLs if member.name else ())


_WHO_ARE_YOU = (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED)


def _nobody(refusals: dict[str, RequestError]) -> Failure:
    foreign = [at for at, error in refusals.items() if isinstance(error, Unimplemented)]
    if foreign:
        return Failure(f"{', '.join(foreign)}: not a raftkv server, or an older one: it tells nothing of itself")
    if all(error.code in _WHO_ARE_YOU or error.message == USER_NAME_EMPTY for error in refusals.values()):
        said = next(iter(refusals.values())).message
        return Failure(f"this needs a user with the role root or raftkv-monitor: --user NAME:PASSWORD ({said})")
    return NoAnswer("no node answers: " + "; ".join(f"{at}: {text_of(error)}" for at, error in refusals.items()))


def impatient(settings: Settings) -> Settings:
    """Return the settings with short timeouts."""
    return replace(
        settings,
        command_timeout=min(settings.command_timeout, ANSWER_WAIT_S),
        dial_timeout=min(settings.dial_timeout, DIAL_WAIT_S),
    )


def without_scheme(endpoint: str) -> str:
    """Remove http:// or https:// from an endpoint, so that it can be compared with the URLs of members."""
    return endpoint.rpartition("://")[2]


def text_of(error: RequestError) -> str:
    """Return the message of an error without the address, which the caller prints itself."""
    text = error.message
    return text.partition(": ")[2] if text.startswith("cannot connect to ") else text
