"""Run `raftkv serve` with one more metric: the Raft messages that the member has sent, by kind.

python -m benchmarks.ordinary.counted_node serve …
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from prometheus_client.core import CounterMetricFamily, Metric

from raftkv.cli import main
from raftkv.raft.messages import Message
from raftkv.server.metrics.raftkv_metrics import OwnCollector
from raftkv.transport.transport import PeerTransport
from tests.rigs.costs import MESSAGES


def install() -> None:
    send, collect = PeerTransport.send, OwnCollector.collect
    sent: dict[type, int] = defaultdict(int)

    def counted_send(self: PeerTransport, messages: Sequence[Message]) -> None:
        send(self, messages)
        for message in messages:
            sent[type(message)] += 1

    def collect_with_counts(self: OwnCollector) -> Iterator[Metric]:
        yield from collect(self)
        family = CounterMetricFamily(MESSAGES, "Raft messages sent.", labels=["kind"])
        for kind, count in sent.items():
            family.add_metric([kind.__name__], count)
        yield family

    PeerTransport.send = counted_send  # type: ignore[method-assign]
    OwnCollector.collect = collect_with_counts  # type: ignore[method-assign]


if __name__ == "__main__":
    install()
    main()
