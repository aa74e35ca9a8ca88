"""Under overload, connections take turns, and urgent and quiet writes go first.

*Urgent* writes are the node's own, and a *quiet* write is a small one from an otherwise idle connection. The
*allowance* is the number of bytes that may be proposed now. `raftkv.node.requests.write_queue` defines *crowded*.
"""

from __future__ import annotations

import asyncio

from raftkv.node.requests import write_queue as limits
from raftkv.node.requests.proposals import PROPOSALS_IN_FLIGHT_MAX, Proposals
from raftkv.node.requests.write_queue import Submission


def write(connection: str, *, count: int = 1) -> Submission:
    return Submission(bytes(100 * count), count, asyncio.get_running_loop().create_future(), connection=connection)


def next_connections(held: Proposals, allowance_bytes: float) -> list[str]:
    held.tick()
    batch = held.next_proposal(allowance_bytes)
    return [] if batch is None else [submission.connection for submission in batch.submissions]


def crowded(*waiting: Submission) -> Proposals:
    held = Proposals(7, 3)
    for submission in waiting:
        held.submit(submission)
    held.queue.tick(1.0, is_paced=True)
    return held


async def test_connections_get_the_same_number_of_bytes() -> None:
    held = crowded(*(write("large", count=3) for _ in range(9)), *(write("small") for _ in range(9)))

    assert sorted(next_connections(held, 1200)) == 2 * ["large"] + 6 * ["small"]


async def test_urgent_and_quiet_writes_need_no_allowance() -> None:
    held = crowded(write("flood"))

    held.submit(write("flood"))
    held.submit(write("quiet"))
    held.submit(write("renewals", count=1000), is_urgent=True)

    assert next_connections(held, 0) == ["quiet", "renewals"]
    assert next_connections(held, 0) == []


async def test_a_connection_with_a_write_in_progress_is_not_quiet() -> None:
    held = crowded(write("busy"))
    next_connections(held, 1)

    held.submit(write("busy"))

    assert next_connections(held, 0) == []


async def test_a_flood_from_many_connections_is_paced() -> None:
    held = crowded()

    for number in range(1000):
        held.submit(write(str(number)))

    assert len(next_connections(held, 0)) == limits.QUIET_PER_S / 10


async def test_one_batch_is_reserved_for_urgent_writes() -> None:
    held = crowded(*(write("flood") for _ in range(20)))
    for _ in range(PROPOSALS_IN_FLIGHT_MAX):
        next_connections(held, 1)

    held.submit(write("renewals"), is_urgent=True)

    assert next_connections(held, 10_000) == ["renewals"]
