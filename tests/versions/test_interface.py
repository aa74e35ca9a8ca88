"""Programs and command lines that fit the last release fit this version, too."""

from __future__ import annotations

import json
from collections.abc import Iterator

import click
import pytest

from raftkv.cli.lazy import Lazy, LazyGroup
from raftkv.cli.main import COMMANDS
from tests.versions.programs.interface import NEEDS, call_facts, command_parts
from tests.versions.releases import RELEASES, Version, unpack

Interface = dict[str, list[str]]


def interface_of(version: Version) -> Interface:
    with version.run("interface.py") as program:
        return json.load(program.stdout)


def breaks(old: Interface, new: Interface) -> Iterator[str]:
    for name, facts in old.items():
        if name not in new:
            yield f"{name} is gone"
            continue
        yield from (f"{name} no longer {one}" for one in facts if one not in new[name] and not one.startswith(NEEDS))
        yield from (f"{name} now {one}" for one in new[name] if one not in facts and one.startswith(NEEDS))


@pytest.fixture(scope="module")
def last_interface(tmp_path_factory: pytest.TempPathFactory) -> Interface:
    return interface_of(unpack(RELEASES[-1], tmp_path_factory.mktemp("interface"), folders=("raftkv", "docs")))


@pytest.mark.long
def test_the_interface_of_the_last_release_is_kept(last_interface: Interface, today: Version) -> None:
    found = list(breaks(last_interface, interface_of(today)))

    assert not found, "\n".join(found)


@pytest.mark.long
def test_the_compared_interface_has_each_kind_of_public_name_and_no_internal_one(last_interface: Interface) -> None:
    samples = {
        "raftkv.connect": ["takes prefer_leader="],
        "raftkv.Client.put": ["is called", "takes ttl=", "needs key"],
        "raftkv.aio.AsyncClient.put": ["is awaited"],
        "raftkv.Limits": ["takes stall_s="],
        "raftkv.KeyValue.text": ["is an attribute"],
        "raftkv.Unavailable": ["is caught as RequestError"],
        "raftkv.raft.Raft.tick": ["is called"],
        "raftkv.Txn.commit": ["takes timeout="],
        "pytest": ["has the fixture raftkv_client"],
        "raftkv serve": ["takes --zone VALUE"],
        "raftkv member add": ["takes --learner", "takes --endpoints VALUE"],
        "/etcdserverpb.Watch/Watch": ["takes a stream of WatchRequest"],
        "raftkv.etcdserverpb.TxnRequest": ["has repeated compare = 1 of type Compare"],
    }

    assert [(name, one) for name, facts in samples.items() for one in facts if one not in last_interface[name]] == []
    assert "raftkv.aio.AsyncLock.__aenter__" in last_interface
    assert "raftkv.aio.AsyncClient.sender" not in last_interface


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (lambda key, value="", *, ttl=0, lease=0: None, []),
        (lambda key="", value="", ttl=5: None, []),
        (lambda key, value="": None, ["put no longer takes ttl="]),
        (lambda key, /, value="", *, ttl=0: None, ["put no longer takes key="]),
        (lambda key, lease=0, value="", *, ttl=0: None, ["put no longer takes value at position 2"]),
        (lambda key, value, *, ttl=0: None, ["put now needs value"]),
        (lambda key, value="", *, ttl=0, lease: None, ["put now needs lease"]),
    ],
)
def test_a_changed_signature_is_a_break_only_if_an_old_call_no_longer_fits(changed, expected: list[str]) -> None:
    old = {"put": call_facts(lambda key, value="", *, ttl=0: None)}

    assert list(breaks(old, {"put": call_facts(changed)})) == expected


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ([click.Option(["--rev", "-r"]), click.Option(["--limit"])], []),
        ([click.Option(["--rev"], hidden=True)], []),
        ([], ["get no longer takes --rev VALUE"]),
        ([click.Option(["--rev"], is_flag=True)], ["get no longer takes --rev VALUE"]),
        ([click.Option(["--rev"], required=True)], ["get now needs --rev"]),
        ([click.Option(["--rev"]), click.Argument(["key"])], ["get now needs argument 1"]),
    ],
)
def test_changed_flags_are_a_break_only_if_an_old_command_line_no_longer_fits(changed, expected: list[str]) -> None:
    old = dict(command_parts(click.Command("get", params=[click.Option(["--rev"])]), "get"))
    new = dict(command_parts(click.Command("get", params=changed), "get"))

    assert list(breaks(old, new)) == expected


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"get": COMMANDS["get"], "give": Lazy("etcdctl.kv", "put", "", shortest="gi")}, []),
        ({"get": COMMANDS["get"], "give": COMMANDS["put"]}, ["raftkv get no longer is abbreviated as g"]),
        ({}, ["raftkv get is gone"]),
    ],
)
def test_a_command_must_keep_its_name_and_its_abbreviations(changed, expected: list[str]) -> None:
    old = dict(command_parts(LazyGroup("raftkv", lazy={"get": COMMANDS["get"]}), "raftkv"))
    new = dict(command_parts(LazyGroup("raftkv", lazy=changed), "raftkv"))

    assert list(breaks(old, new)) == expected
