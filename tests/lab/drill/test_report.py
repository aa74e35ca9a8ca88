"""The drill report needs no other file, and shows all results.

A drill (`raftkv drill`) injects faults into a running cluster, one in each round.
"""

from __future__ import annotations

import json
import re
from xml.etree import ElementTree

from raftkv.lab.drill.options import Options
from raftkv.lab.drill.report import as_html, as_json
from tests.lab.drill.rounds import TARGET, good_round

OPTIONS = Options(faults=("crash",), rounds=2)


def test_the_drill_report_loads_no_external_resource() -> None:
    page = as_html(OPTIONS, TARGET, [good_round()], 2)

    assert not re.findall(r'(?:src|href|@import|url\()\s*=?\s*["\']?', page)
    assert "<script" not in page
    assert "://" not in page


def test_the_drill_report_shows_the_result_of_each_round() -> None:
    bad = good_round(number=2, problems=["3 acknowledged writes are lost"], lost=["#7 put k=v"])

    page = as_html(OPTIONS, TARGET, [good_round(), bad], 2)

    assert "not every round passed" in page
    assert page.count("<figure") == 2 * 2
    assert "3 acknowledged writes are lost" in page
    assert "#7 put k=v" in page


def test_the_drill_report_escapes_names_of_nodes_and_faults() -> None:
    page = as_html(
        OPTIONS, TARGET, [good_round(did="killed <b>n1</b>", zone="<script>", problems=["<script>"])], 2, ["<script>"]
    )

    assert "<b>n1" not in page
    assert "<script" not in page


def test_the_chart_of_a_drill_marks_the_fault_and_the_new_leader() -> None:
    page = as_html(OPTIONS, TARGET, [good_round()], 1)
    rates, latencies = map(ElementTree.fromstring, re.findall("<figure>.*?</figure>", page))

    texts = [text.text for text in rates.iter("text")]
    assert "killed n1" in texts
    assert "n2 is the leader of term 3 (+20 ms)" in texts
    assert len(list(rates.iter("path"))) == 2
    assert len(list(latencies.iter("circle"))) == 4
    assert rates.findtext(".//rect/title") == "no write succeeded for 40 ms"


def test_a_drill_round_without_requests_has_no_chart() -> None:
    assert "<figure" not in as_html(OPTIONS, TARGET, [good_round(bins=[])], 1)
    assert "No fault" in as_html(OPTIONS, TARGET, [good_round(bins=[], did="", problems=["unreachable"])], 2)


def test_the_json_report_of_a_drill_says_whether_all_rounds_passed() -> None:
    found = json.loads(json.dumps(as_json(OPTIONS, TARGET, [good_round()], 2)))

    assert found["ok"] is False  # Only one of two planned rounds took place.
    assert found["rounds"][0]["write_outage_ms"] == 40.0
    assert found["rounds"][0]["ok"] is True
    assert found["cluster"]["nodes"]["n1"] == "127.0.0.1:1"
