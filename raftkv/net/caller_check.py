"""Collects the observations by which `same_cluster` keeps a long command, such as `raftkv watch`, with its cluster.

The requests of these commands are repeatable, so the header of a response suffices, and a failover costs no further
call. After the first response of another cluster, the command tries its other endpoints, with its own timeouts, because
a member can be slower than `ANSWER_S`. Only the second one starts a *survey* of all endpoints: a member without a
leader refuses the command's own requests, but still reports its status.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import closing
from typing import Final

from raftkv.errors import DeadlineExceeded, Outcome, RequestError, Unavailable
from raftkv.net.caller import Caller, ask_each
from raftkv.net.discovery import ANY_WATCH
from raftkv.net.endpoints import hosts_of
from raftkv.net.lookup import was_recalled
from raftkv.net.same_cluster import (
    ANSWERS_MIN,
    DIALS_FOUND,
    GONE_S,
    OTHER_CLUSTER,
    RESTORED,
    ROUNDS,
    Observation,
    SameCluster,
    Verdict,
    round_s,
)
from raftkv.pb import paths, rpc_pb2

ANSWER_S: Final = GONE_S / ANSWERS_MIN
"""Time for a server to connect, and to answer. With more, a silent endpoint would delay following a restore."""


class CallerCheck:
    """The checks of one caller.

    Args:
        caller: the caller, which has the endpoints.
        new_caller: returns a caller with the same settings, and without connections.
        warn: receives a line for the user.
    """

    def __init__(self, caller: Caller, new_caller: Callable[[], Caller], warn: Callable[[str], None]) -> None:
        self._caller = caller
        self._new_caller = new_caller
        self._warn = warn
        self._rule = SameCluster()
        self._refusals: dict[str, str] = {}
        self._checked_at = self._surveyed_at = -math.inf

    @property
    def _endpoints(self) -> tuple[str, ...]:
        return self._caller.endpoints

    def _adopt(self, cluster_id: int) -> None:
        self._rule.adopt(cluster_id)
        if self._caller.discovery is not None:
            self._caller.discovery.follow(cluster_id)

    def require(self, endpoint: str, cluster_id: int) -> None:
        """Check the cluster ID in a response that has needed a leader. This can take a few seconds.

        Raises:
            Unavailable: the response must be dropped, its connection closed, and the request sent elsewhere.
        """
        rule = self._rule
        if not rule.id:
            self._adopt(cluster_id)
        # Like a remembered address, a learned one is no evidence of a restore.
        is_recalled = self._caller.needs_proof(endpoint) or _was_recalled(endpoint, since=self._checked_at)
        self._checked_at = time.monotonic()
        seen = Observation(self._checked_at, endpoint, cluster_id, has_leader=True, is_recalled=is_recalled)
        is_repeated = rule.might_be_restore(cluster_id, self._endpoints)
        verdict = rule.observe(seen, self._endpoints)
        if verdict is Verdict.USE:
            return
        refusal = f"{endpoint} is not used: {OTHER_CLUSTER.format(cluster_id, rule.id)}"
        if verdict is Verdict.FOLLOW or (is_repeated and not is_recalled and self._proves_restore(cluster_id)):
            self._warn(RESTORED.format(rule.id, cluster_id))
            self._adopt(cluster_id)
            return
        if self._refusals.get(endpoint) != refusal:
            self._refusals[endpoint] = refusal
            self._warn(refusal)
        raise Unavailable(refusal, outcome=Outcome.NOT_APPLIED)

    def _proves_restore(self, other_id: int) -> bool:
        """Ask all endpoints until the rule follows the other cluster, the own one answers, or the other one does not."""
        rule, endpoints = self._rule, self._endpoints
        if time.monotonic() < self._surveyed_at + round_s() or not rule.might_be_restore(other_id, endpoints):
            return False
        for count in range(2 * ROUNDS):
            began = time.monotonic()
            answers = self._survey()
            self._surveyed_at = time.monotonic()
            own = [one for one in answers if one.cluster_id == rule.id]
            others = [one for one in answers if one.cluster_id == other_id]
            verdicts = [rule.observe(one._replace(at=self._surveyed_at), endpoints) for one in own or others]
            if Verdict.FOLLOW in verdicts:
                return True
            if own or not others:
                break
            if count + 1 >= DIALS_FOUND:  # The first rounds can already show that all endpoints lead there.
                time.sleep(max(0.0, began + round_s() - time.monotonic()))
        return False

    def _survey(self) -> list[Observation]:
        """Ask all endpoints. An answer of the own cluster ends the wait, so that a silent member delays no renewal."""
        answers = []
        with closing(ask_each(self._endpoints, self._ask)) as results:
            for _, result in results:
                if isinstance(result, RequestError):
                    continue  # A server that does not tell its cluster proves nothing.
                answers.append(result)
                if result.cluster_id == self._rule.id:
                    break
        return answers

    def _ask(self, endpoint: str) -> Observation:
        """Ask a server for its cluster, on a new connection. Raises RequestError if it does not tell."""
        began = time.monotonic()
        with self._new_caller() as caller:
            caller.connect(endpoint, ANSWER_S)
            cluster_id, has_leader = _identify(caller, endpoint)
        return Observation(time.monotonic(), endpoint, cluster_id, has_leader, _was_recalled(endpoint, since=began))


def _identify(caller: Caller, endpoint: str) -> tuple[int, bool]:
    """Return a server's cluster ID, and whether it has a leader. Nothing here logs in, because that needs a quorum."""
    for path in (paths.IDENTIFY, paths.STATUS):
        try:
            status = caller.call_at(endpoint, path, rpc_pb2.StatusRequest(), ANSWER_S)
        except (Unavailable, DeadlineExceeded):
            raise
        except RequestError:
            continue  # etcd lacks the first method, and can require a login.
        return status.header.cluster_id, bool(status.leader)
    caller.login = None
    with caller.stream(endpoint, paths.WATCH) as call:
        call.send(ANY_WATCH)
        response = call.read(time.monotonic() + ANSWER_S) or b""
    return rpc_pb2.WatchResponse.FromString(response).header.cluster_id, False


def _was_recalled(endpoint: str, *, since: float) -> bool:
    return any(was_recalled(host, since) for host in hosts_of([endpoint]))
