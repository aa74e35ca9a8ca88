"""Fixtures for the tests of the tie-breaker record."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.server.tie_breakers.s3_server import FakeS3, configure_aws, fake_s3


@pytest.fixture
def s3(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[FakeS3]:
    """A server that the AWS variables name."""
    with fake_s3() as server:
        configure_aws(monkeypatch, tmp_path, server.url)
        yield server
