"""Decides when to replace an embedded member that an older version of the application has started.

The hosts replace their members one after the other. The host that replaces its member holds a key in the store, and
this key expires if the host fails. A member is only stopped if the other members can continue without it.
"""

from __future__ import annotations

import math
import re
import subprocess
import sys
from collections.abc import Mapping
from typing import Final

from raftkv.client.synchronous import Client
from raftkv.errors import RequestError
from raftkv.version import OLDEST_RELEASE

VERSION: Final = re.compile(r"(\d+)\.(\d+)(?:\.(\d+))?(?:rc(\d+))?(?:\.post(\d+))?")
KEY: Final = "raftkv-replacing-member"
KEY_TTL_S: Final = 60
DOCTOR_S: Final = 10.0
"""Timeout of the command `raftkv doctor`, in seconds. While `raftkv doctor` runs, this process cannot fork."""


def is_newer(version: str, other: str) -> bool:
    """Return whether a version of raftkv is newer than another one. Text after a plus sign in a version is ignored."""
    return _order(version) > _order(other)


def is_too_old(version: str) -> bool:
    """Return whether a member of this version cannot share a cluster with this one. Only its minor release counts."""
    return _order(version)[:2] < _order(OLDEST_RELEASE)[:2]


def _order(version: str) -> tuple[float, ...]:
    """A release candidate, such as 1.0.0rc1, and its builds come before the release (PEP 440)."""
    found = VERSION.match(version)
    assert found, f"{version!r} is not a version of raftkv"
    major, minor, patch, candidate, build = found.groups()
    return int(major), int(minor), int(patch or 0), int(candidate) if candidate else math.inf, int(build or 0)


def take_turn(kv: Client, member: str, *, may_pause: bool, environment: Mapping[str, str]) -> bool:
    """Return whether the member may be stopped now. If the result is True, no other host stops its member until
    `end_turn` is called.

    Args:
        kv: a client that is connected to the member.
        member: name of the member.
        may_pause: whether the member may stop although the cluster cannot continue without it, as on a single host.
        environment: environment variables for `raftkv doctor`, which checks the cluster.

    Raises:
        RequestError: the store does not answer, or denies access to the key.
    """
    if kv.create(KEY, member, ttl=KEY_TTL_S) is None:
        return False
    if may_pause:
        return True
    command = [sys.executable, "-P", "-m", "raftkv", "--endpoints", kv.endpoints[0], "doctor", "--may-stop", member]
    try:
        done = subprocess.run(command, env=environment, capture_output=True, timeout=DOCTOR_S, check=False)  # noqa: S603
        may_stop = done.returncode == 0
    except subprocess.TimeoutExpired:
        may_stop = False
    if not may_stop:
        end_turn(kv)
    return may_stop


def end_turn(kv: Client) -> None:
    """Allow other hosts to replace their members. Only one host at a time may replace its member."""
    try:
        kv.delete(KEY)
    except RequestError:
        return  # It expires.
