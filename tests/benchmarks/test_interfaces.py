"""`benchmarks.interfaces`, which times every public call and command.

A *row* is one of these measurements. It is *marked* if its cost needs attention.
"""

import inspect
import re

import click
import pytest

import raftkv
import raftkv.aio
from benchmarks.interfaces.__main__ import chosen_rows
from benchmarks.interfaces.marks import Measured, marks_of
from benchmarks.interfaces.rig import ROWS
from benchmarks.interfaces.trial import INTERFACES, Cost, Neighbour, Row
from raftkv.cli.main import SECTIONS, cli
from raftkv.server.gateway.routes import routes

WITHOUT_ROW = {
    "connect",  # Every trial calls it, and the row of this name times it.
    "member",  # It starts a node, which `benchmarks.first_write` times.
    "Writable.write",  # The caller implements it.
}


def covered(interface):
    return {name for row in ROWS if row.interface == interface for name in row.covers}


def public_calls(module):
    """Yield the functions of a module, and the methods of its classes under the names of their blocking twins."""
    for name in module.__all__:
        found = getattr(module, name)
        if inspect.isfunction(found):
            yield name
        elif inspect.isclass(found) and found is not raftkv.TxnBuilder:  # It is the base class of `Txn`.
            twin = "LeaseLostEvent" if name == "AsyncLost" else name.removeprefix("Async")
            methods = {method for method, _ in inspect.getmembers(found, inspect.isfunction) if method[0] != "_"}
            if (module is raftkv.aio) or not name.startswith("Async"):
                yield from (f"{twin}.{method}" for method in methods)


@pytest.mark.parametrize(("interface", "module"), [("blocking", raftkv), ("asyncio", raftkv.aio)])
def test_every_public_call_has_a_row(interface, module):
    calls = set(public_calls(module))

    assert {"Client.put", "Job.done"} <= calls
    assert calls - WITHOUT_ROW - covered(interface) == set(), "add a row to benchmarks/interfaces/python_*.py"


def test_every_command_for_keys_or_jobs_has_a_row():
    commands = {"compaction"}
    for name in SECTIONS["Commands to use the store"].split():
        command = cli.get_command(click.Context(cli), name)
        is_group = isinstance(command, click.Group)
        commands |= {f"{name} {one}" for one in command.list_commands(click.Context(command))} if is_group else {name}

    assert covered("command") == commands


def test_every_method_with_a_json_route_has_a_row():
    assert {routes()[f"/v3{route}"].path for route in covered("json")} == {one.path for one in routes().values()}


def measured(feature, interface, small_us, large_us, *, starts=0, wall_us=1, like=None):
    row = Row(feature, interface, (), print, like)
    return Measured(row, Cost(small_us, 0, wall_us, starts), Cost(large_us / 2, large_us / 2, wall_us, starts))


def marks(*table):
    """Return the marks of the first row."""
    return list(map(str, marks_of(table[0], table)))


@pytest.mark.parametrize(("large_us", "expected"), [(19, []), (100, ["10.0 times the small size"])])
def test_a_row_is_marked_if_its_unit_of_work_costs_more_at_the_large_size(large_us, expected):
    assert marks(measured("get", "json", 10, large_us)) == expected


@pytest.mark.parametrize(("us", "expected"), [(29, []), (40, ["4.0 times asyncio"])])
def test_a_row_is_marked_if_another_interface_is_much_cheaper_for_the_same_feature(us, expected):
    others = measured("get", "asyncio", 10, 10), measured("count", "blocking", 1, 1)

    assert marks(measured("get", "json", us, us), *others) == expected


@pytest.mark.parametrize(("starts", "expected"), [(1, []), (0.01, ["50.0 times asyncio"])])
def test_a_command_is_allowed_its_start_once_for_all_its_work(starts, expected):
    others = measured("get", "asyncio", 10, 10), measured("connect", "command", 1000, 1000, starts=1)

    assert marks(measured("get", "command", 1000, 1000, starts=starts), *others) == expected


@pytest.mark.parametrize(
    ("like", "expected"),
    [
        (Neighbour("lock"), []),
        (Neighbour("lock", 2), ["2.5 times lock"]),
        (Neighbour("lock", 2, is_delay=True), ["7.0 times lock"]),
    ],
)
def test_a_row_is_marked_if_it_costs_more_than_allowed_beside_its_neighbour(like, expected):
    others = measured("lock", "asyncio", 10, 10), measured("lock", "blocking", 5, 5)

    assert marks(measured("semaphore", "asyncio", 25, 25, wall_us=7, like=like), *others) == expected


def test_chosen_rows_bring_the_rows_that_they_are_compared_with():
    assert [row.feature for row in chosen_rows(["delete-jobs"], ["command"])] == ["connect", "put-many", "delete-jobs"]
    assert set(chosen_rows(["*"], INTERFACES)) == set(ROWS)


def test_an_unknown_feature_is_refused_with_the_known_ones():
    with pytest.raises(click.BadParameter, match=r"no feature matches 'putt'; there are: .*put-many"):
        chosen_rows(["put", "putt"], INTERFACES)


def test_each_row_exists_once_and_has_its_neighbour_in_the_same_interface():
    names = [(row.feature, row.interface) for row in ROWS]

    assert len(set(names)) == len(names)
    assert {(row.neighbour.feature, row.interface) for row in ROWS if row.neighbour} <= set(names)


def test_a_row_uses_everything_that_it_claims_to_time():
    for row in ROWS:
        body = inspect.getsource(row.run).partition("def ")[2]
        last_words = {re.split("[./ ]", name)[-1] for name in row.covers}
        assert last_words <= set(re.findall(r"[\w-]+", body)), row
