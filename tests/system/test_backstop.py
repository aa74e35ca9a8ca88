"""The backstop closes clients' connections when a member's memory nears its limit.

The *weight* of a connection is the memory that is attributed to it. A *stranger* is a connection without a login.
`raftkv.system.memory_budget` defines *short* and *critical*.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from raftkv.system import backstop
from raftkv.system.backstop import Backstop, Cause, Principal, Weight
from raftkv.system.memory_budget import MemoryBudget, Room, Use

MIB = 1 << 20
CRITICAL_MIB = 220
PROGRAM_MIB = 64


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backstop, "ROUND_S", 0.0)
    monkeypatch.setattr(backstop, "SURVEY_S", 0.0)
    monkeypatch.setattr(backstop, "WEIGHING_PART", float("inf"))


@dataclass(eq=False)
class Client:
    user: str
    held_mib: float = 0.02
    leaked_mib: float = 0
    passed_mib: float = 0
    socket_mib: float = 0
    is_closed: bool = False

    def principal(self) -> Principal:
        return Principal(self.user, is_unauthenticated=not self.user)

    def weigh(self) -> Weight:
        return Weight(int(self.held_mib * MIB), int(self.passed_mib * MIB))

    def socket_bytes(self) -> int:
        return int(self.socket_mib * MIB)

    def evict(self) -> None:
        self.is_closed = True


class Member:
    """It has a limit of 256 MiB. The memory of a closed client returns after `check`."""

    def __init__(self, *clients: Client, own_mib: int = 0) -> None:
        self.clients: list[Client] = []
        self.own_mib = own_mib
        self.is_tight = False
        self.budget = MemoryBudget(self._room)
        self.backstop = Backstop(self.budget, trim=lambda: None, on_tight=lambda one: setattr(self, "is_tight", one))
        for client in clients:
            self.backstop.add(client, 0)
        self.clients += clients

    def _room(self, _used_bytes: int) -> Room:
        mib = self.own_mib + sum(client.held_mib + client.leaked_mib for client in self.clients)
        return Room(256 * MIB, 16 * MIB, int((PROGRAM_MIB + mib - CRITICAL_MIB) * MIB), int(mib * MIB))

    def check(self) -> list[Client]:
        """Return the clients that were closed."""
        self.backstop.check()
        closed = [client for client in self.clients if client.is_closed]
        for client in closed:
            self.clients.remove(client)
            self.backstop.remove(client)
        return closed


def test_no_connection_is_closed_below_the_critical_level() -> None:
    assert Member(Client("ann", 100), Client("", 40)).check() == []


def test_the_heaviest_principal_loses_its_heaviest_connections_and_no_more_than_needed() -> None:
    heavy, others = Client("ann", 20), [Client("ann", 10) for _ in range(10)]
    member = Member(Client("bob", 40), heavy, *others)

    assert member.check() == [heavy]
    assert member.check() == []
    assert member.backstop.closed_counts == {Cause.OPEN_CALLS: 1}


def test_light_connections_are_closed_newest_first() -> None:
    clients = [Client("host", 0.1 + 0.1 * (number < 10)) for number in range(1600)]

    closed = Member(*clients).check()

    assert closed == clients[-len(closed) :]
    assert 100 < len(closed) < 200


@pytest.mark.parametrize("hosts", [1, 50, 5000])
@pytest.mark.parametrize("each_mib", [0.03, 0.5])
def test_light_newcomers_go_before_an_old_gateway_and_an_old_holder(hosts: int, each_mib: float) -> None:
    newcomers = [Client(f"host {number % hosts}", each_mib) for number in range(int(160 / each_mib))]

    closed = Member(Client("host 0", 3), Client("host 0"), Client("gateway", 3), Client("holder"), *newcomers).check()

    assert newcomers[-1] in closed
    assert set(closed) <= set(newcomers[len(newcomers) // 8 :])


def test_a_heavy_client_goes_before_newer_light_ones() -> None:
    heavy = Client("old", 10)

    assert Member(heavy, *(Client(f"host {number}", 0.1) for number in range(1470))).check() == [heavy]


@pytest.mark.parametrize("has_one_principal", [True, False])
def test_many_clients_that_hold_most_together_go_before_newer_light_ones(has_one_principal: bool) -> None:
    holding = [Client(f"old {number}", 3) for number in range(50)]
    clients = [*holding, *(Client(f"new {number}") for number in range(500))]
    for client in clients:
        client.user = "ann" if has_one_principal else client.user

    assert Member(*clients).check() == holding[-4:]


def test_a_crowd_of_light_hosts_gets_one_line_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        Member(*(Client(f"host {number}", 0.125) for number in range(1280))).check()

    assert ["1,280 connections hold about 160 MiB, so the newest" in line for line in caplog.messages] == [True]


def test_unread_data_in_sockets_makes_the_budget_smaller_until_it_is_read() -> None:
    client = Client("ann", socket_mib=100)
    member = Member(client)
    before = member.budget.measure()

    member.backstop.note(100 * MIB)
    assert member.budget.measure().excess_bytes == before.excess_bytes + 100 * MIB
    client.socket_mib = 0

    assert member.check() == []
    assert member.budget.measure() == before


def test_unread_data_in_sockets_costs_its_clients_their_connections() -> None:
    paused = [Client("ann", socket_mib=0.2) for _ in range(800)]
    member = Member(*paused, Client("bob"))

    member.backstop.note(160 * MIB)

    assert {client.user for client in member.check()} == {"ann"}


def test_little_traffic_causes_no_measurement_of_the_sockets() -> None:
    member = Member(Client("ann", socket_mib=10))

    member.backstop.note(10 * MIB)

    assert member.budget.socket_bytes == 0


def test_little_unread_data_causes_no_repeated_measurement_of_the_sockets() -> None:
    client = Client("ann", socket_mib=1)
    member = Member(client)
    member.backstop.note(100 * MIB)
    client.socket_mib = 0

    member.check()

    assert member.budget.socket_bytes == MIB


def test_memory_that_is_about_to_return_costs_no_further_connection() -> None:
    member = Member(Client("ann", 100), Client("bob", 70))

    for _ in range(3):
        member.backstop.check()

    assert [client.is_closed for client in member.clients] == [True, False]


def test_closed_connections_whose_memory_is_used_again_hide_no_growth() -> None:
    clients = [Client("ann", 2) for _ in range(200)]
    member = Member(*clients[:78])

    for client in clients[78:]:  # In one iteration of the event loop, no connection ends.
        member.clients.append(client)
        member.backstop.add(client, 2 * MIB)
        for closed in member.clients:
            closed.held_mib *= not closed.is_closed
        assert PROGRAM_MIB + sum(one.held_mib for one in member.clients) < CRITICAL_MIB + 16


@pytest.mark.parametrize("own_mib", [160, 185])
def test_the_members_own_memory_costs_quiet_clients_nothing(own_mib: int) -> None:
    member = Member(*(Client("ann", passed_mib=100) for _ in range(1000)))
    member.check()

    member.own_mib = own_mib

    assert member.check() == []


def test_growth_that_no_weight_explains_closes_the_calls_whose_traffic_came_with_it() -> None:
    old, leaking = Client("host", passed_mib=5000), Client("host")
    member = Member(old, leaking, *(Client("bob") for _ in range(1000)))
    member.check()
    old.passed_mib += 0.1
    leaking.passed_mib = 2

    leaking.leaked_mib = 140
    assert member.check() == []
    leaking.leaked_mib = 150
    assert member.check() == [leaking]


@pytest.mark.parametrize(("leaked_mib", "closed_count"), [(17, 3), (18, 10)])
def test_close_to_the_limit_the_suspect_loses_all_busy_connections(leaked_mib: int, closed_count: int) -> None:
    leaking, busy = [Client("ann") for _ in range(10)], Client("bob")
    member = Member(busy, *leaking)
    member.check()
    busy.passed_mib = 1
    for client in leaking:
        client.passed_mib = 2
        client.leaked_mib = leaked_mib

    assert [client.user for client in member.check()] == ["ann"] * closed_count


def test_strangers_go_first_but_not_for_a_request_that_merely_waits() -> None:
    user = Client("ann", 60)
    member = Member(user, *(Client("", 1) for _ in range(40)))
    member.budget.reservation(Use.READS).refusal(MIB)
    assert member.check() == member.check() == []

    user.held_mib = 120

    assert [client.user for client in member.check()] == [""] * 24


@pytest.mark.parametrize(("each_mib", "count", "closed_count"), [(1, 60, 44), (1, 40, 0), (0.1, 600, 0)])
def test_without_a_shortage_only_many_heavy_strangers_go(each_mib: float, count: int, closed_count: int) -> None:
    assert len(Member(*(Client("", each_mib) for _ in range(count))).check()) == closed_count


def test_memory_is_tight_only_while_clients_hold_much() -> None:
    client = Client("ann", 30)
    member = Member(client)
    member.check()
    assert member.is_tight

    client.held_mib = 1
    member.check()

    assert not member.is_tight


@pytest.mark.parametrize(("later_mib", "is_tight"), [(30, False), (31, False), (35, True), (120, True)])
def test_steady_clients_make_memory_tight_only_near_the_limit(later_mib, is_tight, monkeypatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 100.0)
    monkeypatch.setattr(backstop, "time", clock)
    client = Client("ann", 120 if later_mib == 120 else 30)
    member = Member(client)
    member.check()

    clock.monotonic = lambda: 101 + backstop.GROWING_S
    client.held_mib = later_mib
    member.check()

    assert member.is_tight is is_tight


def test_the_log_and_the_report_name_the_principal_and_the_cause(caplog: pytest.LogCaptureFixture) -> None:
    member = Member(*(Client("ann", 1) for _ in range(170)))

    with caplog.at_level(logging.WARNING):
        member.check()

    assert ["connection of ann" in line and "about 170 MiB" in line for line in caplog.messages] == [True]
    assert "closed a connection of ann: memory is almost used up" in member.budget.recent_refusal
