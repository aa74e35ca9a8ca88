"""Takes the README's picture of the live page after a failover: `python -m tests.server.page.picture`."""

from __future__ import annotations

import threading
import time
from pathlib import Path

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.server.page.browser import chromium

PICTURE = Path(__file__).parents[3] / "docs/failover.png"
LEFT_OUT = "nav, footer, #members small, #links, main > section:not(#members, #elections, #queues)"
"""Includes the doctor's finding that these members share a host."""


def work(kv: raftkv.Client, name: str, stop: threading.Event) -> None:
    for job in kv.queue(name):
        with job:
            time.sleep(0.5)
            kv.queue(name).put("next")
        if stop.is_set():
            return


def main() -> None:
    with LocalCluster.temporary(proxy=False) as cluster, chromium() as browser:
        cluster.up()
        leader = cluster.wait_for_leader()
        follower = next(name for name in cluster.names if name != leader)
        with raftkv.connect(list(cluster.endpoints.values())) as kv:
            kv.queue("mails").put_many(["welcome"] * 24)
            kv.queue("mails").put("reminder", delay=3600)
            kv.queue("thumbnails").put_many(["photo"] * 7)
            stop = threading.Event()
            names = ["mails"] * 4 + ["thumbnails"] * 2
            workers = [threading.Thread(target=work, args=(kv, name, stop), daemon=True) for name in names]
            for worker in workers:
                worker.start()
            time.sleep(5)
            cluster.kill(leader)
            time.sleep(2)
            cluster.restart(leader)

            browser.resize(1100, 900)
            browser.go(f"http://{cluster.endpoints[follower]}/")
            browser.run("document.querySelectorAll(arguments[0]).forEach(one => one.style.display = 'none')", LEFT_OUT)
            browser.see("#since", "3 of 3")
            browser.see("#elections", f"{leader} died")
            browser.see("#queues", "thumbnails")
            browser.resize(1100, browser.run("return document.body.offsetHeight") + 20)
            browser.photograph(PICTURE)
            stop.set()
            for worker in workers:
                worker.join()


if __name__ == "__main__":
    main()
