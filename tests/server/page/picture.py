"""Takes the README's picture of the live page during a failover: `python -m tests.server.page.picture`."""

from __future__ import annotations

from pathlib import Path

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.server.page.browser import chromium

PICTURE = Path(__file__).parents[3] / "docs/failover.png"


def main() -> None:
    with LocalCluster.temporary(proxy=False, flags=("--enable-drills",)) as cluster, chromium() as browser:
        cluster.up()
        leader = cluster.wait_for_leader()
        follower = next(name for name in cluster.names if name != leader)
        browser.resize(1280, 1000)
        browser.go(f"http://{cluster.endpoints[follower]}/")
        browser.see("h1", f"{leader} leads")
        with raftkv.connect(list(cluster.endpoints.values())) as kv:
            for number in range(2000):
                kv.put(f"orders/{number}", "new")
                if number == 1200:
                    cluster.kill(leader)
            browser.see("#elections", f"{leader} died")
            browser.photograph(PICTURE)


if __name__ == "__main__":
    main()
