"""The charts in the reports of `raftkv bench`, in a real browser."""

from __future__ import annotations

import pytest

from raftkv.lab.bench.charts import PERCENT_AXIS, Line, Mark, Point, chart, linear_axis, style_sheet
from tests.server.page.browser import chromium

BOXES = "return [...document.querySelectorAll(arguments[0])].map(one => one.getBoundingClientRect().toJSON())"


def test_a_time_axis_can_begin_before_zero():
    assert list(linear_axis(3.4, " s", lowest=-1.2).ticks.values()) == ["-1 s", "0 s", "1 s", "2 s", "3 s"]


@pytest.mark.long
def test_charts_fit_a_phone_and_a_desktop_with_readable_labels(tmp_path):
    marks = [Mark("n2 is the leader of a term " * 3, "", at_s) for at_s in (0, 5, 6, 10)]
    lines = [Line("puts", "", [Point(0, 0, ""), Point(10, 100_000, "")])]
    charts = [chart("Rate", across, linear_axis(100_000), lines, marks) for across in (linear_axis(10), PERCENT_AXIS)]
    page = tmp_path / "charts.html"
    page.write_text(f"<!doctype html><meta charset=utf-8><style>{style_sheet()}</style>{''.join(charts)}", "utf-8")

    with chromium() as browser:
        browser.go(page.as_uri())
        for width in (375, 1200):
            browser.resize(width, 800)
            texts, curves, dots = (browser.run(BOXES, selector) for selector in ("text", ".curve", "circle"))

            assert [one for one in texts if one["left"] < 0 or one["right"] > width or one["height"] < 11] == []
            assert width / 2 < dots[1]["left"] < curves[0]["right"] < dots[1]["right"] < width
