"""The page of `raftkv bench --report`: one file without scripts, which needs no network."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from html import escape
from importlib.resources import files
from string import Template

from raftkv.lab.bench import summary
from raftkv.lab.bench.charts import (
    PERCENT_AXIS,
    Line,
    Mark,
    Point,
    chart,
    heights,
    linear_axis,
    logarithmic_axis,
    style_sheet,
)
from raftkv.lab.bench.result import Figures, Result
from raftkv.lab.bench.summary import Runs, latency_text


def page(runs: Runs) -> str:
    template = Template(files(__package__).joinpath("report.html").read_text(encoding="utf-8"))
    return template.substitute(
        style=style_sheet(),
        runs="".join(_card(*run) for run in _styled(runs)),
        warnings="".join(f'<p class="warning">{escape(text)}</p>' for text in summary.warnings(runs)),
        table=_table(runs),
        charts="\n".join(_charts(runs)),
        events="".join(f"<li>{escape(text)}</li>" for text in summary.events(runs)),
    )


def _styled(runs: Runs) -> Iterator[tuple[str, str, Result]]:
    """Yield the label, the CSS class and the result of each run."""
    return zip(runs, ("ours", "saved"), runs.values(), strict=False)


def _card(label: str, style: str, result: Result) -> str:
    lines = "<br>".join(map(escape, summary.description(result)))
    heading = f"<h2>{escape(label)} <time>{escape(result.started_at)}</time></h2>"
    return f'<section class="{style}">{heading}<p>{lines}</p></section>'


def _table(runs: Runs) -> str:
    styles = {label: style for label, style, _ in _styled(runs)}
    headings, *rows = summary.table(runs)
    head = "".join(f"<th>{heading}</th>" for heading in headings)
    body = ("".join(f'<td class="{styles.get(cell, "")}">{escape(cell)}</td>' for cell in row) for row in rows)
    return "".join(f"<tr>{cells}</tr>" for cells in (head, *body))


def _charts(runs: Runs) -> Iterator[str]:
    rates, latencies, percentiles, marks = [], [], [], []
    for label, style, result in _styled(runs):
        rates.append(Line(label, style, _rates(result)))
        latencies.append(Line(f"{label}, p99", style, _latencies(result, lambda calls: calls.p99_ms)))
        latencies.append(Line(f"{label}, p50", f"{style} faint", _latencies(result, lambda calls: calls.p50_ms)))
        percentiles.append(Line(label, style, _percentiles(result)))
        marks += [Mark(f"new leader {change.leader}", style, change.at_s) for change in result.leader_changes]
    time_axis = linear_axis(max(result.seconds for result in runs.values()), " s")
    rate_axis = linear_axis(1.2 * max(heights(rates), default=0))  # With room for the labels of the marks.
    yield chart("Successful calls per second", time_axis, rate_axis, rates, marks)
    yield chart("Latency over time, in ms", time_axis, logarithmic_axis(heights(latencies)), latencies, marks)
    yield chart("Latency by percentile, in ms", PERCENT_AXIS, logarithmic_axis(heights(percentiles)), percentiles)


def _rates(result: Result) -> list[Point]:
    return [
        Point(one.at_s, one.calls.per_s, f"{one.calls.per_s:,.0f}/s at {one.at_s:.1f} s") for one in result.timeline
    ]


def _latencies(result: Result, ms_of: Callable[[Figures], float]) -> list[Point | None]:
    def point(at_s: float, ms: float) -> Point:
        return Point(at_s, ms, f"{latency_text(ms)} ms at {at_s:.1f} s")

    return [point(one.at_s, ms_of(one.calls)) if one.calls.count else None for one in result.timeline]


def _percentiles(result: Result) -> list[Point]:
    return [Point(one.percent, one.ms, f"p{one.percent:g} is {latency_text(one.ms)} ms") for one in result.percentiles]
