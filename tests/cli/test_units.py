"""Durations and sizes with units."""

from __future__ import annotations

import pytest

from raftkv.cli.units import parse_size
from raftkv.durations import parse_time


@pytest.mark.long
@pytest.mark.parametrize(
    ("text", "seconds"),
    [("300ms", 0.3), ("1m30s", 90), ("7d", 604_800), ("2w", 1_209_600), ("1d12h", 129_600), ("0.5d", 43_200), ("0", 0)],
)
def test_a_duration_may_have_days_and_weeks_beside_gos_units(text: str, seconds: float) -> None:
    assert parse_time(text) == pytest.approx(seconds)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("8GB", 8 << 30),
        ("8GiB", 8 << 30),
        ("8G", 8 << 30),
        ("512 MB", 512 << 20),
        ("64kB", 65_536),
        ("1.5TB", 3 << 39),
    ],
)
def test_units_of_sizes_are_powers_of_1024(text: str, size: int) -> None:
    assert parse_size(text) == size


@pytest.mark.long
@pytest.mark.parametrize("text", ["", "d", "7", "7 days", "7D", "d7", "1e3d"])
def test_a_duration_without_a_known_unit_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a duration"):
        parse_time(text)


@pytest.mark.long
@pytest.mark.parametrize("text", ["", "GB", "8", "8XB", "8gb", "-8GB"])
def test_a_size_without_a_known_unit_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a size"):
        parse_size(text)
