"""Converts responses to output, with one module for each format: simple, json, table, fields, protobuf.

    answer ─► printer(settings, kind) ─► simple.put(answer, style) ─► bytes ─► stdout

A format has one pure function for each kind of response that it supports, such as `put` or `member_list`. For example,
`-w table` has no `get`, as in etcdctl. The functions return bytes, because keys and values are printed unchanged.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from raftkv.cli.exits import unsupported_format
from raftkv.cli.options import Settings
from raftkv.pb import rpc_pb2

_MODULES = {"simple": "simple", "json": "as_json", "table": "table", "fields": "fields", "protobuf": "protobuf"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Style:
    r"""Options for printing a response.

    Attributes:
        hex: whether to print the bytes of keys and values as `\xNN`.
        value_only: whether to print only the values, without the keys.
        count_only: whether to print only the number of keys.
    """

    hex: bool = False
    value_only: bool = False
    count_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointStatus:
    """The response of one endpoint to a Status request."""

    endpoint: str
    response: rpc_pb2.StatusResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointHash:
    """The response of one endpoint to a HashKV request."""

    endpoint: str
    response: rpc_pb2.HashKVResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class EndpointHealth:
    """The result of a health check of one endpoint.

    Attributes:
        endpoint: address of the endpoint, as the user has given it.
        took_s: seconds until the endpoint answered or the check failed.
        error: why the endpoint is unhealthy; empty if it is healthy.
    """

    endpoint: str
    took_s: float
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberAdded:
    """The response to MemberAdd, and the name of the new member."""

    name: str
    response: rpc_pb2.MemberAddResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseRevoked:
    """The response to LeaseRevoke, and the ID of the revoked lease."""

    lease: int
    response: rpc_pb2.LeaseRevokeResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaseTime:
    """The response to LeaseTimeToLive, and whether the keys of the lease were requested."""

    response: rpc_pb2.LeaseTimeToLiveResponse
    with_keys: bool


MemberResponse = rpc_pb2.MemberRemoveResponse | rpc_pb2.MemberUpdateResponse | rpc_pb2.MemberPromoteResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberChanged:
    """The response to MemberRemove, MemberUpdate or MemberPromote, and the ID of the changed member."""

    member: int
    response: MemberResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderMoved:
    """The response to MoveLeader, and the IDs of the old and the new leader."""

    leader: int
    successor: int
    response: rpc_pb2.MoveLeaderResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedSnapshot:
    """The content of a snapshot file.

    Attributes:
        hash: hash of the data at the last revision, as HashKV returns it.
        revision: the last revision in the snapshot.
        keys: number of keys at the last revision; deleted keys do not count.
        size: size of the file in bytes, without the digest at its end.
        version: version of etcd's API that all members of the cluster supported, such as `3.7.0`.
    """

    hash: int
    revision: int
    keys: int
    size: int
    version: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Migrated:
    """The result of `raftkv migrate`: what was copied, and what could not be copied.

    Attributes:
        keys: number of keys, which are the same in both clusters.
        hash: hash (SHA-256, in hexadecimal) of these keys and their values.
        revision: revision of the source up to which everything was copied.
        changes: number of changes that were copied after the first full copy.
        leases: number of leases that were granted again in the destination.
        left_out: keys that the destination has rejected, and the reasons.
        users: names of the new users, who need a password.
        error: why users and roles were not copied; empty if there was no error.
    """

    keys: int
    hash: str
    revision: int
    changes: int
    leases: int
    left_out: Mapping[bytes, str]
    users: tuple[str, ...]
    error: str = ""


def render(write_out: str, kind: str, style: Style) -> Callable[[Any], bytes]:
    """Return the function that converts responses of the given kind to bytes.

    Raises:
        Failure: the format does not support this kind of response.
    """
    module = import_module(f"raftkv.cli.printers.{_MODULES[write_out]}")
    function: Callable[[Any, Style], bytes] | None = getattr(module, kind, None)
    if function is None:
        raise unsupported_format(write_out)
    return lambda answer: function(answer, style)


def printer(
    settings: Settings, kind: str, *, value_only: bool = False, count_only: bool = False
) -> Callable[[Any], None]:
    """Return the function that prints this kind of response. Call `printer` before sending the request, so that an
    unsupported format fails before anything is changed.
    """
    to_bytes = render(settings.write_out, kind, Style(hex=settings.hex, value_only=value_only, count_only=count_only))

    def show(answer: Any) -> None:
        sys.stdout.flush()
        sys.stdout.buffer.write(to_bytes(answer))
        sys.stdout.buffer.flush()

    return show
