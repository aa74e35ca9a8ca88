"""Keeps the endpoints of `raftkv backup` up to date with the cluster's member list, by the rules of `discovery.py`."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.errors import Code, ConfigError, RequestError
from raftkv.net.blocking_channel import Channel
from raftkv.net.caller import Caller
from raftkv.net.discovery import ANY_WATCH, REFRESH_S, Discovery, refusal_at_learned
from raftkv.net.grpc_status import CallEnded
from raftkv.pb import paths, rpc_pb2

log = logging.getLogger("raftkv.discovery")

ANSWER_S: Final = 2.0
"""Time for one member to send the list."""


class CallerDiscovery(Discovery):
    """The endpoints from the member list, shared by all `Caller`s of a command. A thread keeps reading that list.

    Args:
        given: the user's endpoints, as `parse_endpoints` returns them.
        new_caller: returns a caller with the command's settings.
    """

    def __init__(self, given: Sequence[str], new_caller: Callable[[], Caller]) -> None:
        super().__init__()
        self._given = given
        self._new_caller = new_caller
        self._cluster_id = 0
        self._is_due = threading.Event()
        self._starting = threading.Lock()
        self._thread = threading.Thread(target=self._run, name="raftkv-discovery", daemon=True)

    def follow(self, cluster_id: int) -> None:
        """Name the cluster that the command uses. Nothing is learned before that, or from another one."""
        with self._starting:
            former, self._cluster_id = self._cluster_id, cluster_id or self._cluster_id
            if cluster_id and not former:
                self._thread.start()

    def connected(self) -> None:
        """Read the list soon, because a caller has opened a connection."""
        if threading.current_thread() is not self._thread:
            self._is_due.set()

    def refusal(self, address: str, channel: Channel, timeout_s: float) -> str:
        """Check a new server's cluster ID, if its address needs that. Returns why it must not be used, or ""."""
        if not self.must_verify_cluster(address):
            return ""
        try:
            return refusal_at_learned(_cluster_at(channel, time.monotonic() + timeout_s), self._cluster_id)
        except CallEnded as ended:
            return ended.end.message or ended.end.code.name
        except DecodeError:
            return refusal_at_learned(0, self._cluster_id)

    def _run(self) -> None:
        with self._new_caller() as caller:
            caller.discovery = self
            while True:
                self._is_due.clear()
                self._refresh(caller)
                self._is_due.wait(REFRESH_S)

    def _refresh(self, caller: Caller) -> None:
        for endpoint in caller.reachable():
            with suppress(
                RequestError, ConfigError
            ):  # The command's own calls report an outage, or a lost certificate.
                found = caller.ask(endpoint, paths.MEMBER_LIST, self.request(), ANSWER_S)
                if found.header.cluster_id == self._cluster_id:
                    if self.update(found.members, self._given):
                        log.info("the endpoints are now %s", ", ".join(caller.endpoints))
                    return
            caller.order.put_last(endpoint)


def _cluster_at(channel: Channel, deadline: float) -> int:
    """Ask a server for its cluster ID, without a password or a token."""
    try:
        answer = channel.ask(paths.IDENTIFY, b"", timeout_s=deadline - time.monotonic())
        return rpc_pb2.StatusResponse.FromString(answer).header.cluster_id
    except CallEnded as ended:
        if ended.end.code is Code.DEADLINE_EXCEEDED or not channel.is_open:
            raise
    # etcd lacks `Identify`, but sends its cluster ID in the response to any watch request.
    call = channel.begin(paths.WATCH)
    try:
        call.send(ANY_WATCH)
        return rpc_pb2.WatchResponse.FromString(call.read(deadline) or b"").header.cluster_id
    finally:
        call.cancel()
