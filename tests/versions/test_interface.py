"""Programs, command lines, scripts and dashboards that fit the last release fit this version, too.

The doctor is the health check `raftkv doctor`. docs/glossary.md explains *timeline*.
"""

from __future__ import annotations

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
import pytest

from raftkv.cli.lazy import Lazy, LazyGroup
from raftkv.cli.main import COMMANDS
from tests.versions.outputs import REPORTED, metric_parts, outputs_of
from tests.versions.programs.interface import call_facts, command_parts
from tests.versions.promise import INTENDED_CHANGES, Interface, breaks, json_parts, unintended
from tests.versions.releases import LAST_RELEASE, ROOT, Version, unpack

FOLDERS = ("raftkv", "docs", "cluster")
WITHOUT_OWN_JSON = """
    alarm, auth, cert, check, cluster, compaction, completion, defrag, demo, downgrade, elect, lease, make-mirror, member,
    migrate, move-leader, role, serve, top, user, version, watch, backup forget, backup new-timeline, backup run,
    backup take-over, data put-back, snapshot restore
"""
"""Commands that `outputs.py` need not run. They print text, or etcd's responses, whose messages are compared.

`backup take-over` prints the same as `backup restore`.
"""


def interface_of(version: Version, directory: Path) -> tuple[Interface, list[str]]:
    """Return the interface, and the commands that have failed unexpectedly."""
    with version.run("interface.py") as program:
        declared = json.load(program.stdout)
    observer = outputs_of(version, directory)
    shown = {f"`{name}`" if name in declared else name: facts for name, facts in observer.found.items()}
    return declared | shown, observer.surprises


@pytest.fixture(scope="module")
def interfaces(tmp_path_factory: pytest.TempPathFactory, current_version: Version) -> tuple[Interface, Interface]:
    """Those of the last release and of today."""
    last = unpack(LAST_RELEASE, tmp_path_factory.mktemp("interface"), folders=FOLDERS)
    directories = [tmp_path_factory.mktemp(name) for name in ("last", "today")]
    with ThreadPoolExecutor() as pool:
        (old, surprises), (new, _) = pool.map(interface_of, (last, current_version), directories)
    assert not surprises, "the scenario does not work with the last release"
    return old, new


@pytest.fixture
def last_interface(interfaces: tuple[Interface, Interface]) -> Interface:
    return interfaces[0]


@pytest.mark.long
def test_the_interface_of_the_last_release_is_kept(interfaces: tuple[Interface, Interface]) -> None:
    found = unintended(list(breaks(*interfaces)), INTENDED_CHANGES)

    assert not found, "\n".join(found)


@pytest.mark.long
def test_every_metric_and_command_of_the_last_release_is_seen_at_work(last_interface: Interface) -> None:
    """After a release, this asks to add its new metrics and commands to `outputs.py`."""
    metrics = {name: facts for name, facts in last_interface.items() if name.startswith(("etcd_", "grpc_", "raftkv_"))}
    commands = {name for name, facts in last_interface.items() if "takes --help" in facts}
    lines = [name.strip("`") + " " for name, facts in last_interface.items() if facts and facts[0].startswith("exits")]
    exempt = tuple(f"raftkv {name.strip()} " for name in WITHOUT_OWN_JSON.split(","))

    not_run = {name for name in commands if not any(line.startswith(f"{name} ") for line in lines)}

    assert {name for name in not_run if not f"{name} ".startswith(exempt)} == set()
    assert {name for name, facts in metrics.items() if REPORTED not in facts} == set()


@pytest.mark.before_release
def test_planted_changes_fail_the_comparison_and_planted_additions_do_not(
    interfaces, current_version, tmp_path
) -> None:
    changed = Version(tmp_path / "changed", current_version.cluster_version)
    for folder in FOLDERS:
        shutil.copytree(ROOT / folder, changed.directory / folder)
    for name, old, new in (
        ("raftkv/server/metrics/names.py", '"raftkv_voters"', '"raftkv_voting"'),
        ("raftkv/server/metrics/raftkv_metrics.py", '_gauge("voters"', '_gauge("voting"'),
        ("raftkv/server/metrics/raftkv_metrics.py", '"member_absent", "member"', '"member_absent", "name"'),
        ("raftkv/diagnosis/doctor/summary.py", '"lag_ms"', '"behind_ms"'),
        ("raftkv/client/synchronous.py", "value: Value, *, ttl: Duration = 10", "value: Value, *, ttl: Duration = 30"),
        ("raftkv/install/monitoring/rules.yml", "alert: etcdNoLeader", "alert: NoLeader"),
        ("raftkv/raft/raft.py", "    def tick(", "    def tock(self) -> None: ...\n\n    def tick("),
    ):
        text = (changed.directory / name).read_text()
        assert old in text, name
        (changed.directory / name).write_text(text.replace(old, new))

    interface, _ = interface_of(changed, tmp_path)

    assert set(breaks(interfaces[1], interface)) == {
        "raftkv_voters is gone",
        "raftkv_member_absent no longer has the label member",
        "raftkv doctor --json → .members[] no longer has the field lag_ms",
        "raftkv.Client.register no longer has the default ttl=10",
        "the alert etcdNoLeader is gone",
    }
    assert "raftkv.raft.Raft.tock" not in interface


@pytest.mark.long
def test_the_compared_interface_has_each_kind_of_public_name_and_no_internal_one(last_interface: Interface) -> None:
    samples = {
        "raftkv.connect": ["takes prefer_leader="],
        "raftkv.Client.put": ["is called", "takes ttl=", "needs key", "accepts timedelta for ttl", "returns PutResult"],
        "raftkv.Client.lock": ["has the default ttl=10"],
        "raftkv.aio.AsyncClient.put": ["is awaited"],
        "raftkv.Limits": ["takes stall_s="],
        "raftkv.KeyValue.text": ["is an attribute", "has the type str"],
        "raftkv.Unavailable": ["is caught as RequestError"],
        "raftkv.raft.Raft.tick": ["is called"],
        "raftkv.Txn.commit": ["takes timeout="],
        "pytest": ["has the fixture raftkv_client"],
        "raftkv serve": [
            "takes --zone VALUE",
            "has the default --heartbeat-interval=50",
            "has the default --replace-after=5m",
        ],
        "raftkv member add": ["takes --learner", "takes --endpoints VALUE"],
        "/etcdserverpb.Watch/Watch": ["takes a stream of WatchRequest"],
        "raftkv.etcdserverpb.TxnRequest": ["has repeated compare = 1 of type Compare"],
        "the set of exit codes": ["has INTERRUPTED = 130"],
        "raftkv get a -w table": ["exits with 4"],
        "raftkv doctor --json → .members[]": ["has the field lag_ms"],
        "raftkv doctor --json → .members[].lag_ms": ["is a number"],
        "the audit log → .": ["has the field user"],
        "raftkv_queue_jobs": ["has the type gauge", "has the label queue", 'has state="failed"'],
        "the alert etcdNoLeader": ['has severity="critical"'],
    }

    assert [(name, one) for name, facts in samples.items() for one in facts if one not in last_interface[name]] == []
    assert "raftkv.aio.AsyncLock.__aenter__" in last_interface
    assert "raftkv.aio.AsyncClient.sender" not in last_interface


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (lambda key, value="", *, ttl=0, lease=0: None, []),
        (lambda key="", value="", ttl=0.0: None, []),
        (lambda key, value="", *, ttl=5: None, ["put no longer has the default ttl=0"]),
        (lambda key, value="": None, ["put no longer takes ttl=", "put no longer has the default ttl=0"]),
        (lambda key, /, value="", *, ttl=0: None, ["put no longer takes key="]),
        (lambda key, lease=0, value="", *, ttl=0: None, ["put no longer takes value at position 2"]),
        (lambda key, value, *, ttl=0: None, ["put no longer has the default value=", "put now needs value"]),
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
        ([], ["get no longer takes --rev VALUE", "get no longer leaves --rev unset or off by default"]),
        ([click.Option(["--rev"], default=7)], ["get no longer leaves --rev unset or off by default"]),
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


@pytest.mark.parametrize(
    ("key", "result", "expected"),
    [
        ("Key", "None | values.KeyValue", []),
        ("str | bytes | int", "KeyValue | None", []),
        ("str", "KeyValue | None", ["get no longer accepts bytes for key"]),
        ("str | bytes", "bytes | None", ["get no longer returns KeyValue | None"]),
    ],
)
def test_a_changed_annotation_is_a_break_only_if_it_takes_less_or_returns_something_else(key, result, expected) -> None:
    def interface(key, result):
        def get(key): ...

        get.__annotations__ = {"key": key, "return": result}
        return {"get": call_facts(get)}

    assert list(breaks(interface("str | bytes", "KeyValue | None"), interface(key, result))) == expected


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"members": [{"lag_ms": 0.5, "zone": "a", "links": {"n3": {"up": False}}}], "new": 1}, []),
        ({"members": [{"lag_ms": None, "links": {}}]}, []),
        ({"members": []}, []),
        ({"members": [{"behind_ms": 1, "links": {}}]}, ["doctor → .members[] no longer has the field lag_ms"]),
        ({"members": [{"lag_ms": "1", "links": {}}]}, ["doctor → .members[].lag_ms no longer is a number"]),
        ({"members": [{"lag_ms": 1, "links": {"n2": {}}}]}, ["doctor → .members[].links[] no longer has the field up"]),
        ({"nodes": []}, ["doctor → . no longer has the field members"]),
    ],
)
def test_other_json_is_a_break_only_if_a_field_is_gone_or_has_another_kind_of_value(changed, expected) -> None:
    old = json_parts("doctor", [{"members": [{"lag_ms": 1, "links": {"n2": {"up": True}}}]}])

    assert list(breaks(old, json_parts("doctor", [changed]))) == expected


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ('# TYPE jobs gauge\njobs{queue="b",state="failed",zone="a"} 2\n# TYPE new gauge\nnew 1\n', []),
        ('# TYPE tasks gauge\ntasks{queue="a",state="failed"} 1\n', ["jobs is gone"]),
        ('# TYPE jobs gauge\njobs{name="a",state="failed"} 1\n', ["jobs no longer has the label queue"]),
        ('# TYPE jobs gauge\njobs{queue="a",state="dead"} 1\n', ['jobs no longer has state="failed"']),
    ],
)
def test_a_metric_must_keep_its_name_its_labels_and_their_fixed_values(changed, expected) -> None:
    old = metric_parts('# TYPE jobs gauge\njobs{queue="a",state="failed"} 1\n')

    assert list(breaks(old, metric_parts(changed))) == expected


def test_an_intended_change_is_accepted_only_while_it_exists() -> None:
    intended = {"a is gone": "a reason", "b is gone": "a reason"}

    assert unintended(["a is gone", "c is gone"], intended) == [
        "c is gone",
        "listed as intended, but not found: b is gone",
    ]
