"""Asks all members for their reports or flight records: first the given endpoints, then the other members that are
listed in the responses.

A *report* is a member's current state. A *flight record* is its log of elections and failures. For a member without a
report, `Trouble` has the error, and `FailureKind` its kind. A `Caller` is a blocking gRPC client.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Self

from raftkv.cli.clients import HALF_OF_NAMES, await_dns, caller_of
from raftkv.cli.exits import Failure
from raftkv.cli.listed_urls import ONLY_PLAIN, safe_urls
from raftkv.cli.options import Settings
from raftkv.diagnosis.doctor.cluster import Answer, Cluster, Trouble, ask_again_at, assembled
from raftkv.diagnosis.doctor.split_brain import other_side
from raftkv.diagnosis.why.timeline import Record, record_in
from raftkv.errors import RequestError, Unimplemented
from raftkv.net.blocking_channel import NO_ANSWER
from raftkv.net.caller import Caller, NoConnection, ask_all
from raftkv.net.endpoints import PLAIN, SECURE
from raftkv.net.hindrance import FailureKind, failure_kind_of
from raftkv.pb import paths, report_pb2, rpc_pb2

ANSWER_WAIT_S = 2.0
"""Default timeout of a request. It is short, so that a node that hangs does not delay the diagnosis."""
DIAL_WAIT_S = 0.5


class NoAnswer(Failure):
    """No member answers."""


@dataclass(frozen=True, slots=True)
class Reply:
    """A response, with the times of the request and of the response by this host's clock."""

    endpoint: str
    response: Any
    asked_at: float
    answered_at: float


@dataclass(frozen=True, slots=True)
class Survey:
    """The results of one request to all members: replies by member ID, and errors by endpoint."""

    reached: list[str] = field(default_factory=list)
    """All addresses that have answered. A member can have several, such as its own and that of a proxy."""
    replies: dict[int, Reply] = field(default_factory=dict)
    refusals: dict[str, RequestError] = field(default_factory=dict)
    asked_at: dict[str, float] = field(default_factory=dict)
    """The time of the request to each address."""

    @property
    def answers(self) -> list[Answer]:
        replies = self.replies.values()
        return [Answer(report=one.response, asked_at=one.asked_at, answered_at=one.answered_at) for one in replies]

    def refusals_at(self, urls: Iterable[str]) -> dict[str, RequestError]:
        """Return the errors at these URLs, by address without a scheme."""
        found = {without_scheme(endpoint): error for endpoint, error in self.refusals.items()}
        return {address: found[address] for address in map(without_scheme, urls) if address in found}


class Reports:
    """Asks the members repeatedly over the same connections, which are closed at the end of the context.

    Attributes:
        members: the members by ID, as listed in the last responses.
        reached: a caller for each client address that answered in the last `ask`.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = with_short_timeouts(settings)
        self._original_settings = settings
        self._callers: dict[str, Caller] = {}
        self.members: dict[int, rpc_pb2.Member] = {}
        self.reached: list[Caller] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for caller in self._callers.values():
            caller.close()

    def ask(self) -> Cluster:
        """Return the current state of the cluster.

        Raises:
            NoAnswer: no member answers.
            Failure: members refuse to answer, or belong to different clusters.
        """
        survey = self._survey(paths.NODE_REPORT, _members_of_newest)
        if not survey.replies:
            raise _no_reply_error(survey.refusals_at(survey.refusals), self._settings)
        for_peers = {without_scheme(url) for member in self.members.values() for url in member.peerURLs}
        self.reached = [self._callers[address] for address in survey.reached if address not in for_peers]
        troubles = {
            node: self._trouble(one, survey) for node, one in self.members.items() if node not in survey.replies
        }
        if again_at := ask_again_at(survey.answers, troubles):
            time.sleep(max(0.0, again_at - time.time()))
            self._ask(paths.NODE_REPORT, [one.endpoint for one in survey.replies.values()], survey)
        return assembled(survey.answers, troubles)

    def _trouble(self, member: rpc_pb2.Member, survey: Survey) -> Trouble:
        if urls_of(member) and not self._urls_to_ask(member):
            return Trouble(ONLY_PLAIN, FailureKind.ONLY_PLAIN, min(survey.asked_at.values()))
        refusals = survey.refusals_at(urls_of(member))
        if not refusals:
            return Trouble(since=min(survey.asked_at.values()))
        address, error = next(iter(refusals.items()))
        return Trouble(listed(refusals), failure_kind_of(error), survey.asked_at[address])

    def records(self) -> list[Record]:
        """Return the flight records of the members that answer."""
        return self.records_and_refusals()[0]

    def records_and_refusals(self, known: Collection[str] = ()) -> tuple[list[Record], Survey]:
        """Like `records`, but also return the survey with its errors. Members whose hexadecimal ID is in `known` are
        skipped, unless they are among the given endpoints.
        """
        survey = self._survey(paths.FLIGHT_RECORD, lambda found: [one for at in found for one in at.members], known)
        records = []
        for node, one in survey.replies.items():
            source = one.endpoint if one.endpoint in self._settings.endpoints else one.endpoint.removeprefix("http://")
            record = record_in(one.response, source=source, asked_at=one.asked_at, answered_at=one.answered_at)
            records.append(replace(record, member_id=f"{node:x}", cluster_id=f"{one.response.header.cluster_id:x}"))
        return records, survey

    def _survey(
        self, path: str, members_in: Callable[[list[Any]], Iterable[rpc_pb2.Member]], known: Collection[str] = ()
    ) -> Survey:
        """Send a request to all members. Start with those found by the previous survey, or with the endpoints if none
        of those answers. Then ask the remaining members that the responses list.
        """
        survey = Survey()
        if self.members:
            self._await_member_names()
            self._ask(path, self._member_urls(), survey)
        if not survey.replies:
            await_dns(self._original_settings, share=HALF_OF_NAMES)
            self._ask(path, self._settings.endpoints, survey)
        if not survey.replies and not self.members and self._is_timeout_too_short(survey):
            self._settings = self._original_settings
            survey = Survey()
            self._ask(path, self._settings.endpoints, survey)
        if survey.replies:
            self.members = {
                member.ID: member for member in members_in([one.response for one in survey.replies.values()])
            }
            others = [
                one for one in self.members.values() if one.ID not in survey.replies and f"{one.ID:x}" not in known
            ]
            if urls := [url for one in others for url in self._urls_to_ask(one) if not survey.refusals_at([url])]:
                self._await_member_names()
                self._ask(path, urls, survey)
        return survey

    def _is_timeout_too_short(self, survey: Survey) -> bool:
        """Whether the endpoints might only be far away, so that other commands would reach them."""
        errors = survey.refusals.values()
        has_timed_out = any(isinstance(error, NoConnection) and NO_ANSWER in error.message for error in errors)
        return has_timed_out and self._settings.dial_timeout < self._original_settings.dial_timeout

    def _member_urls(self) -> list[str]:
        return [url for member in self.members.values() for url in self._urls_to_ask(member)]

    def _urls_to_ask(self, member: rpc_pb2.Member) -> list[str]:
        if self._settings.has_secret and not member.clientURLs:  # Its peer port uses TLS, whatever the URL says.
            return [url.replace(PLAIN, SECURE) for url in urls_of(member)]
        return safe_urls(self._settings, urls_of(member))

    def _await_member_names(self) -> None:
        await_dns(self._original_settings, self._member_urls(), share=HALF_OF_NAMES)

    def _ask(self, path: str, endpoints: Iterable[str], survey: Survey) -> None:
        targets = {without_scheme(endpoint): endpoint for endpoint in endpoints}
        new = {at: caller_of(self._settings, [url]) for at, url in targets.items() if at not in self._callers}
        self._callers |= new
        survey.asked_at.update(dict.fromkeys(targets, time.time()))

        def ask(address: str) -> Reply:
            caller = self._callers[address]
            # Without a quorum, a login first waits for half of its time, and then has to hash the password.
            call_s = (
                self._original_settings.command_timeout
                if caller.login and not caller.token
                else self._settings.command_timeout
            )
            caller.timeouts = replace(
                caller.timeouts, call_s=call_s, dial_s=self._settings.dial_timeout, redial_s=DIAL_WAIT_S, catch_up_s=0.0
            )
            if path == paths.FLIGHT_RECORD and address in new:
                # Connect and log in first. A shorter round trip gives tighter bounds for the member's clock.
                caller.call(path, bytes_max=1)
            asked_at = time.time()
            return Reply(targets[address], caller.call(path), asked_at, time.time())

        for endpoint, outcome in zip(targets.values(), ask_all(targets, ask), strict=True):
            if isinstance(outcome, RequestError):
                survey.refusals[endpoint] = outcome
            else:
                survey.replies[outcome.response.header.member_id] = outcome
                survey.reached.append(without_scheme(endpoint))


def _members_of_newest(reports: list[report_pb2.NodeReport]) -> Iterable[rpc_pb2.Member]:
    clusters = {report.header.cluster_id: report.name for report in reports}
    if len(clusters) > 1:
        told = ", ".join(f"{name} is in cluster {cluster:x}" for cluster, name in clusters.items())
        raise Failure(
            f"these nodes belong to different clusters: {told}; give the endpoints of one cluster. If they should be "
            "one, as after a restore, stop the nodes of the other one, run raftkv data set-aside there, and start them "
            "with --join"
        )
    foreign = other_side(reports)  # After a split brain: the members with another history.
    return max((one for one in reports if one not in foreign), key=lambda report: report.applied_index).members


def urls_of(member: rpc_pb2.Member) -> Sequence[str]:
    """Return a member's client URLs. An embedded member might have none, and then answers at its peer URLs."""
    return member.clientURLs or (member.peerURLs if member.name else ())


def _no_reply_error(refusals: dict[str, RequestError], settings: Settings) -> Failure:
    foreign = [at for at, error in refusals.items() if isinstance(error, Unimplemented)]
    if foreign:
        return Failure(f"{', '.join(foreign)}: not a raftkv server, or an older one without reports")
    if all(failure_kind_of(error) is FailureKind.LOGIN for error in refusals.values()):
        said = next(iter(refusals.values())).message
        if settings.login and not settings.user:
            how = "pass --secret-file, or a login from raftkv login create NAME --role raftkv-monitor"
            return Failure(f"this needs a login with the role root or raftkv-monitor: {how} ({said})")
        return Failure(f"this needs a user with the role root or raftkv-monitor: --user NAME:PASSWORD ({said})")
    return NoAnswer("no node answers: " + listed(refusals))


def listed(refusals: dict[str, RequestError]) -> str:
    """Return endpoints with their errors as one line."""
    return "; ".join(f"{endpoint}: {text_of(error)}" for endpoint, error in refusals.items())


def with_short_timeouts(settings: Settings) -> Settings:
    """Return the settings with short timeouts, except for those that the user has set."""
    dial_s, call_s = settings.dial_timeout, settings.command_timeout
    if "dial_timeout" not in settings.chosen:
        dial_s = min(dial_s, DIAL_WAIT_S)
    if "command_timeout" not in settings.chosen:
        longer_dial_s = max(0.0, dial_s - DIAL_WAIT_S)  # The time of a request includes connecting.
        call_s = min(call_s, ANSWER_WAIT_S) + longer_dial_s
    return replace(settings, command_timeout=call_s, dial_timeout=dial_s)


def without_scheme(endpoint: str) -> str:
    """Remove http:// or https:// from an endpoint, so that it can be compared with the URLs of members."""
    return endpoint.rpartition("://")[2]


def text_of(error: RequestError) -> str:
    """Return the message of an error without the address, which the caller prints itself."""
    text = error.message
    return text.partition(": ")[2] if text.startswith("cannot connect to ") else text
