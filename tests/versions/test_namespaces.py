"""A client in a namespace works with the clients and nodes of releases, which have none.

docs/glossary.md explains *namespace*.
"""

from __future__ import annotations

import pytest

import raftkv
from tests.versions.clusters import DEADLINE_S, endpoints_of
from tests.versions.releases import wait_until_ready

pytestmark = pytest.mark.long


def test_a_release_shares_the_lock_and_the_queues_of_a_namespace(last_release, start_cluster):
    endpoints = endpoints_of(start_cluster(last_release, nodes=1))
    with (
        last_release.run("share_with_shop.py", endpoints) as old,
        raftkv.connect(endpoints, namespace="shop/", timeout=DEADLINE_S) as shop,
    ):
        wait_until_ready(old)
        with pytest.raises(raftkv.DeadlineExceeded):
            shop.lock("deploy", timeout=0.3).acquire()

        shop.queue("mails").put("hello")

        with shop.lock("deploy", timeout=DEADLINE_S):
            reply = shop.queue("replies").get(timeout=DEADLINE_S)
            reply.done()
        assert (reply.text, shop.count()) == ("re: hello", 0)
