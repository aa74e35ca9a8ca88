"""The parts of a job queue that the store knows. Each follows the queue's name and a slash, and is followed by the KEY
of a job. `raftkv.client.scheduling.job_store` describes all keys.
"""

from __future__ import annotations

import re
from typing import Final

JOBS: Final = b"jobs/"
TAKEN: Final = b"taken/"
NOTES: Final = b"jobs.notes/"
DUE: Final = b"jobs.due/"
QUEUE_PREFIX_BYTES_MAX: Final = 1024
"""Nodes cache the prefixes. The workers of a queue with a longer name search for their jobs."""
CLAIMS_MAX: Final = 64
"""Maximum number of jobs that one request claims, with two writes each."""
CLAIMED_BYTES: Final = 192 * 1024
"""The jobs of one request have at most this size together, unless there is only one. A session can store that much."""
AHEAD_SHARE: Final = 4
"""At most one in this many free jobs is claimed in advance, so that other workers are not left idle."""
_DUE_TIME: Final = re.compile(rb"[0-9a-f]{16}")


def due_ns_of(name: bytes) -> int:
    """Return the time in a name below `DUE`; 0 if it has none."""
    return int(found[0], 16) if (found := _DUE_TIME.match(name)) else 0
