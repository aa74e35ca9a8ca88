"""`raftkv why` with data directories of recorded runs, with servers other than raftkv, and with invalid arguments.

The command explains failovers from the *flight records*, in which each node lists its elections and failures.
`silent_endpoint` accepts connections, but never responds.
"""

from __future__ import annotations

import json
import re
import time
from pathlib import Path
from typing import Any

import pytest

from raftkv.cli.diagnosis.why import Since
from tests.cli.conftest import Command, Etcd, Outcome
from tests.diagnosis.why.flights import FlightRecordBuilder, captured_lines, elect


@pytest.fixture
def data_dirs(tmp_path: Path) -> dict[str, Path]:
    """The data directories of three nodes, whose leader n3 was killed."""
    return dirs_of("kill", tmp_path)


def dirs_of(name: str, path: Path) -> dict[str, Path]:
    found = {}
    for lines in captured_lines(name):
        node = json.loads(lines[0])["name"]
        found[node] = path / name / node
        (found[node] / "flight").mkdir(parents=True)
        (found[node] / "flight" / "0000000000000001.jsonl").write_bytes(b"\n".join(lines) + b"\n")
    return found


def from_disks(data_dirs: dict[str, Path], *nodes: str) -> list[str]:
    return [word for node in nodes or data_dirs for word in ("--data-dir", str(data_dirs[node]))]


def last_failover(answer: dict[str, Any]) -> tuple[str, str, str, int]:
    failover = answer["failovers"][-1]
    return failover["cause"], failover["previous"], failover["leader"], failover["term"]


def error_of(outcome: Outcome, code: int) -> str:
    assert outcome.code == code, outcome
    assert outcome.out == b""
    (line,) = outcome.err.decode().splitlines()
    return line.removeprefix("Error: ")


# Output


def test_why_explains_the_last_failovers(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    outcome = raftkv("why", *from_disks(data_dirs))

    text = outcome.out.decode()
    assert outcome.code == 0
    assert text.startswith("records of n1, n2 and n3\n")
    assert re.search(r"^\d\d:\d\d:\d\d\.\d{3}  n3 died; n2 became leader in term 2 after 24 ms$", text, re.M)
    assert re.search(r"^    \d\d:\d\d:\d\d\.\d{3}  n1 and n2 lost n3 \(.* closed\), reconnect refused", text, re.M)
    assert "\x1b" not in text, "colours belong on a terminal"


@pytest.mark.long
def test_why_works_without_the_record_of_the_dead_node(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    answer = json.loads(raftkv("why", "--json", *from_disks(data_dirs, "n1", "n2")).out)

    assert [record["node"] for record in answer["records"]] == ["n1", "n2"]
    assert last_failover(answer) == ("died", "n3", "n2", 2)


def test_why_tells_which_spare_has_replaced_a_member(raftkv: Command, tmp_path: Path) -> None:
    book = FlightRecordBuilder("n1")
    book.say(time.time(), "voters", 3, promoted=["s1"], demoted=["n3"], gone_s=300.0)
    (tmp_path / "flight").mkdir()
    (tmp_path / "flight" / "0000000000000001.jsonl").write_bytes(b"\n".join(book.lines) + b"\n")

    text = raftkv("why", "--data-dir", str(tmp_path)).out.decode()

    assert re.search(r"s1 .* n3.* 5 min 0 s$", text, re.M)


@pytest.mark.long
def test_why_last_limits_the_failovers_and_counts_the_omitted_ones(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    text = raftkv("why", "--last", "1", *from_disks(data_dirs)).out.decode()

    assert "the cluster started" not in text
    assert "(1 earlier failover is left out: --last 2 shows all)" in text


def test_why_since_takes_a_time_of_day_as_the_most_recent_one() -> None:
    for hour in range(24):
        moment = Since().convert(f"{hour:02}:30", None, None)
        assert 0 <= time.time() - moment < 25 * 3600, "a day may have 25 hours"


@pytest.mark.long
def test_why_since_omits_earlier_failovers(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    late = raftkv("why", "--since", "2100-01-01", *from_disks(data_dirs)).out.decode()
    early = raftkv("why", "--since", "2001-01-01T12:30", *from_disks(data_dirs)).out.decode()

    assert "no failover in these records" in late
    assert "the cluster started" in early


@pytest.mark.long
def test_why_all_prints_every_event(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    text = raftkv("why", "--all", *from_disks(data_dirs)).out.decode()

    assert "-- n3 died" in text
    assert re.search(r"n2 refused .*pre-vote", text)
    recorded = sum(len(lines) - 1 for lines in captured_lines("kill"))
    assert len(re.findall(r"^\d\d:\d\d:\d\d\.\d{3}", text, re.M)) == recorded


@pytest.mark.long
@pytest.mark.parametrize("flags", [["--json"], ["-w", "json"], ["--write-out=json"]])
def test_why_json_has_causes_durations_and_events(
    raftkv: Command, data_dirs: dict[str, Path], flags: list[str]
) -> None:
    answer = json.loads(raftkv("why", *flags, *from_disks(data_dirs)).out)

    failover = answer["failovers"][-1]
    assert last_failover(answer) == ("died", "n3", "n2", 2)
    assert failover["outage_ms"] == pytest.approx(24, abs=1)
    assert failover["story"][0]["text"].startswith("n1 and n2 lost n3")
    assert {event["kind"] for event in failover["events"]} >= {"peer", "campaign", "answer", "leader"}
    assert [record["node"] for record in answer["records"]] == ["n1", "n2", "n3"]
    assert "events" not in answer


@pytest.mark.long
def test_why_json_all_has_the_whole_timeline(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    answer = json.loads(raftkv("why", "--json", "--all", *from_disks(data_dirs)).out)

    assert len(answer["events"]) == sum(record["events"] for record in answer["records"])
    assert [event["at"] for event in answer["events"]] == sorted(event["at"] for event in answer["events"])


@pytest.mark.long
def test_why_prints_one_line_per_failover_as_table_and_fields(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    table = raftkv("why", "-w", "table", *from_disks(data_dirs)).out.decode()
    fields = raftkv("why", "-w", "fields", *from_disks(data_dirs)).out.decode()

    assert re.search(r"\|\s+died \|\s+n3 \| n2 \|\s+2 \|\s+24 ms \|", table)
    assert '"Cause" : "died"' in fields
    assert '"Term" : 2' in fields


@pytest.mark.long
def test_why_reports_a_follower_that_was_away(raftkv: Command, tmp_path: Path) -> None:
    text = raftkv("why", *from_disks(dirs_of("follower", tmp_path))).out.decode()

    assert "n1 died; back after 1.30 s" in text


@pytest.mark.long
def test_why_reports_a_torn_record(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    segment = data_dirs["n1"] / "flight" / "0000000000000001.jsonl"
    segment.write_bytes(segment.read_bytes()[:-30])

    text = raftkv("why", *from_disks(data_dirs)).out.decode()

    assert "the record of n1 is incomplete: 1 line cannot be read" in text
    assert "n3 died" in text


def test_why_reports_and_corrects_clocks_that_disagree(raftkv: Command, tmp_path: Path) -> None:
    n1, n2, n3 = FlightRecordBuilder("n1"), FlightRecordBuilder("n2"), FlightRecordBuilder("n3", clock_ahead_s=2.0)
    elect(1_000_000.0, 1, n1, n2, n3)
    elect(1_000_010.0, 2, n3, n2, n1, leader="n1", silent_ms=300)
    for book in (n1, n2, n3):
        (tmp_path / book.node / "flight").mkdir(parents=True)
        (tmp_path / book.node / "flight" / "0000000000000001.jsonl").write_bytes(b"\n".join(book.lines) + b"\n")
    arguments = from_disks({book.node: tmp_path / book.node for book in (n1, n2, n3)})

    text = raftkv("why", *arguments).out.decode()
    answer = json.loads(raftkv("why", "--json", *arguments).out)

    assert re.search(r"^clocks disagree: n3.* 2\.00 s ahead", text, re.M)
    assert answer["failovers"][-1]["led_at"] == pytest.approx(1_000_010.006, abs=0.003)
    assert answer["failovers"][-1]["outage_ms"] == pytest.approx(306, abs=3)


# Unreachable nodes


@pytest.mark.long
def test_why_names_all_endpoints_if_no_node_answers(raftkv: Command, dead_endpoint: str) -> None:
    outcome = raftkv("why", "--endpoints", dead_endpoint)

    assert error_of(outcome, 1) == f"no node answers: {dead_endpoint}: connection refused"


@pytest.mark.long
def test_why_does_not_wait_long_for_a_hung_node(
    raftkv: Command, data_dirs: dict[str, Path], silent_endpoint: str
) -> None:
    outcome = raftkv("why", "--endpoints", silent_endpoint, *from_disks(data_dirs))

    assert outcome.code == 0
    assert f"no record of {silent_endpoint}: " in outcome.out.decode()


def test_why_recognizes_etcd(raftkv: Command, etcd: Etcd) -> None:
    outcome = raftkv("why", "--endpoints", etcd.endpoint)

    assert error_of(outcome, 1) == (f"{etcd.endpoint}: not a raftkv server: it keeps no flight record")


# Bad input


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["why", "n1"], 128, "why command does not accept argument"),
        (["why", "--last", "0"], 2, 'invalid value for --last: "0" is not a number'),
        (["why", "--since", "yesterday"], 2, 'invalid value for --since: "yesterday" is not a time such as 10m, 14:02'),
        (["why", "-w", "protobuf"], 4, "protobuf not supported as output format"),
    ],
)
def test_why_checks_its_arguments_before_it_connects(
    raftkv: Command, arguments: list[str], code: int, message: str
) -> None:
    assert error_of(raftkv(*arguments), code).startswith(message)


def test_why_names_a_directory_without_a_record(raftkv: Command, tmp_path: Path) -> None:
    outcome = raftkv("why", "--data-dir", str(tmp_path))

    assert error_of(outcome, 1) == f"{tmp_path} holds no flight record: is it a node's data directory?"


@pytest.mark.long
def test_why_refuses_two_directories_of_one_node(raftkv: Command, data_dirs: dict[str, Path]) -> None:
    outcome = raftkv("why", *from_disks(data_dirs, "n1", "n1"))

    assert "both hold the record of n1" in error_of(outcome, 1)


def test_why_refuses_nodes_of_different_clusters(raftkv: Command, data_dirs: dict[str, Path], tmp_path: Path) -> None:
    others = dirs_of("hang", tmp_path)

    outcome = raftkv("why", *from_disks(data_dirs, "n1"), *from_disks(others, "n2"))

    assert error_of(outcome, 1).startswith("these nodes belong to different clusters: n1 is in cluster ")
