"""The order in which a client's queue hands out its operations."""

from __future__ import annotations

from raftkv.client.operation import OPEN_SESSION, PUT, Operation
from raftkv.client.transport.operation_queue import OperationQueue


def test_repeated_writes_keep_their_order_behind_the_request_for_their_session():
    queue = OperationQueue(operations_max=10, bytes_max=100)
    opening, first, second, third = (Operation(kind, b"", repr) for kind in (OPEN_SESSION, PUT, PUT, PUT))
    queue.append(third)
    queue.put_back([opening])

    queue.put_back([first, second])

    assert list(queue) == [opening, first, second, third]
