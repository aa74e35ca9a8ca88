"""`tests.small_limits` with a planted bug: a start with a cache does not count the last page of an unchanged group."""

from __future__ import annotations

from dataclasses import replace

from raftkv.state.mvcc.page_groups import Checksums
from tests.small_limits import serve

if __name__ == "__main__":
    unchanged = Checksums.unchanged
    Checksums.unchanged = lambda self: {at: replace(one, pages=one.pages[:-1]) for at, one in unchanged(self).items()}
    serve()
