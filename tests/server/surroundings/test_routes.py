"""The survivors serve although the route between them has changed. Needs root."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from raftkv.transport.dead_path import SILENCE_S
from tests.needs import needs
from tests.rigs.hosts import Host, hosts
from tests.support import memory_directory, wait_for

pytestmark = [
    pytest.mark.long,
    needs("ip", "nft", "nsenter", "unshare"),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
]

RESET = "its host acknowledges no packets"


@dataclass
class Member:
    host: Host
    process: subprocess.Popen
    caller: Caller
    log: Path


@contextmanager
def three_members(*flags):
    """Yield the members, the leader first. Their callers use Unix sockets."""
    with hosts(3) as places, memory_directory("routes-") as directory, ExitStack() as stack:
        cluster = ",".join(f"{host.address}=http://{host.address}:2380" for host in places)
        members = []
        for host in places:
            host.run("ip link set eth0 gso_max_segs 1")  # Otherwise, the packets are never cut to their size.
            home, log = directory / host.address, directory / f"{host.address}.log"
            command = host.command(
                *(sys.executable, "-P", "-m", "raftkv", "serve", f"--name={host.address}", f"--data-dir={home}"),
                *(f"--listen-client-urls=unix://{home}.socket", f"--listen-peer-urls=http://{host.address}:2380"),
                *(f"--initial-cluster={cluster}", "--debug", f"--log-outputs={log}", *flags),
            )
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.kill)
            caller = stack.enter_context(Caller([f"unix://{home}.socket"], Timeouts(call_s=40, dial_s=40)))
            members.append(Member(host, process, caller, log))
        for member in members:
            member.caller.call(paths.RANGE, key=b"any")
        wait_for(lambda: all(one.log.read_text().count("connected with") >= 2 for one in members))
        leader = members[0].caller.call(paths.STATUS).leader
        yield sorted(members, key=lambda one: one.caller.call(paths.STATUS).header.member_id != leader)


def drop(host, match):
    """Drop arriving packets, of which their sender learns nothing."""
    host.run("nft add table ip test { chain input { type filter hook input priority 0 ; } ; }")
    host.run(f"nft add rule ip test input {match} drop")


def forget_connections(host):
    listed = subprocess.check_output(host.command("ss", "-Htn", "state", "established"), text=True)
    for line in listed.splitlines():
        own, other = (address.rpartition(":")[2] for address in line.split()[2:4])
        drop(host, f"tcp sport {other} tcp dport {own}")


@pytest.fixture(scope="module")
def survivors():
    with three_members() as (leader, *others):
        leader.process.kill()
        yield others


def test_a_stalled_member_is_not_taken_for_a_broken_route(survivors):
    stalled, other = survivors
    before = other.log.read_text().count(RESET)

    stalled.process.send_signal(signal.SIGSTOP)
    time.sleep(SILENCE_S + 1)
    stalled.process.send_signal(signal.SIGCONT)

    assert other.log.read_text().count(RESET) == before


def test_the_survivors_replicate_a_large_value_on_a_route_that_drops_large_packets(survivors):
    for member in survivors:
        drop(member.host, "ip length > 1280")

    for member in survivors:
        assert member.caller.call(paths.PUT, key=b"large", value=bytes(100_000)).header.revision


def test_the_survivors_replace_a_connection_that_their_firewall_has_forgotten(survivors):
    survivors[0].caller.call(paths.RANGE, key=b"any")
    for member in survivors:
        forget_connections(member.host)

    assert survivors[0].caller.call(paths.PUT, key=b"key").header.revision
    wait_for(lambda: any(RESET in member.log.read_text() for member in survivors))
