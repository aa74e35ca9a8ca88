"""Flags that an application passes to `raftkv.member`, which runs a cluster member for it."""

from __future__ import annotations

import pytest

from raftkv.embedded.process import parsed_flags
from raftkv.errors import ConfigError


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["--nope"], r'unknown flag --nope for "raftkv\.member"; allowed: --zone, '),
        (["--help"], "unknown flag --help"),
        (["--heartbeat-interval 100"], r"did you mean --heartbeat-interval\?"),
        (["--heartbeat-interval"], "'--heartbeat-interval' requires an argument"),
        (["--heartbeat-interval", "often"], "'often' is not a whole number of milliseconds"),
        (["--log-level=loud"], "'loud' is not one of 'debug', 'info'"),
        (["zone=a"], "'zone=a' is not a flag; allowed: text such as"),
        (["-data-dir=elsewhere"], "--data-dir is not allowed, because raftkv.member sets it"),
    ],
)
def test_a_wrong_flag_is_refused_with_what_is_allowed(words: list[str], reason: str) -> None:
    with pytest.raises(ConfigError, match=f"flags: .*{reason}"):
        parsed_flags(words)


def test_only_flags_that_were_given_replace_those_of_the_function() -> None:
    flags = parsed_flags(["--quota-backend-bytes=8GB", "-v"])

    assert flags.values == {"quota_backend_bytes": 8 * 1024**3}
    assert "--v has no effect here" in flags.notes[0]
