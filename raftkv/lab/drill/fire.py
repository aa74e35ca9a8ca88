"""The second part of `raftkv demo`: all nodes and their disks are destroyed, as in a fire, and a backup takes over.

The backup runs at a *second site*, where it keeps a database current, the *standby* (`raftkv.lab.cluster.second_site`).
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from typing import Final

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.second_site import SecondSite
from raftkv.lab.drill.traffic import PREFIX, Traffic
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from raftkv.pb.key_ranges import prefix_end

WRITING_S: Final = 2.5


def burn(cluster: LocalCluster, traffic: Traffic, say: Callable[[str], None]) -> bool:
    """Run this part. Returns whether the second site has every write from before the time that it has announced."""
    with SecondSite(cluster) as site:
        say("a second site starts [bold]raftkv backup run[/], which copies every write and restores it to a standby")
        site.start_backup()
        site.wait_until_restored()
        traffic.start()
        time.sleep(WRITING_S)
        cluster.kill(*cluster.names)
        burnt_at = time.time()
        for name in cluster.names:
            shutil.rmtree(cluster.data_path(name))
        say(f"[bold red]fire[/]: killed all {len(cluster.names)} nodes, and deleted their data")
        traffic.stop()
        began = time.monotonic()
        complete_at = site.take_over()["complete_at"]
        say(f"[bold]raftkv backup take-over[/]: the second site accepts writes after {time.monotonic() - began:.1f} s")
        say(f"it has announced that writes of the last {burnt_at - complete_at:.1f} s before the fire might be missing")
        with Caller([site.endpoint], Timeouts(call_s=30.0, dial_s=5.0)) as caller:
            prefix = PREFIX.encode()
            there = {kv.key.decode() for kv in caller.call(paths.RANGE, key=prefix, range_end=prefix_end(prefix)).kvs}
    missing = [at for key, at in traffic.acknowledged_at.items() if key not in there]
    early = sum(at < complete_at for at in missing)
    total = len(traffic.acknowledged_at)
    verdict = f"[bold red]{early:,} are from before that moment[/]" if early else "none is from before that moment"
    say(f"{total - len(missing):,} of {total:,} acknowledged writes are back; of the missing ones, {verdict}")
    return not early
