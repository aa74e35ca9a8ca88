"""`python -m tests.nemesis.production`: run `tests.application` on the installation of the production guide.

The members have a secret, logins and the small thresholds. Rounds with an even number have only maintenance, during
which no call may fail, and no lock, lease or watch may end. The others also have faults. Two rounds in five rotate the secret.
The data and logs of a failed
round stay below .raftkv/nemesis/.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import random
import shutil
import sys
import threading
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from tests.application.context import PATIENCE_S, Context, Setting
from tests.application.history import require
from tests.application.running import draw_features, run_application
from tests.nemesis.__main__ import HOME, ROUNDS_PER_CLUSTER, say
from tests.nemesis.faults import Nemesis
from tests.nemesis.maintenance import MAINTENANCE, ROUTINE
from tests.nemesis.threads import work_in_thread
from tests.rigs.production import Site
from tests.rigs.production_secret import SecretSite, production_with_secret
from tests.small_limits import serve_command
from tests.storage_faults.start_caches import fill_until_cached

FAULTS = (
    *("kill-one", "kill-leader", "kill-majority", "kill-all", "pause-leader", "pause-majority"),
    *("cut-off-leader", "reset-leader", "leader-is-deaf", "bridge", "flap"),
)
FAULT_S = 6.0
"""The longest fault. It outlasts the TTLs and timeouts of the application."""
THREADS = "threads"
"""A feature that only the nemesis has."""
FLAGS = ("--snapshot-count=100", "--corrupt-check-time=15s")


@contextmanager
def small_site(parent: Path, command: Sequence[str] = serve_command()) -> Iterator[SecretSite]:
    """Run an installation whose members have a start cache."""
    with production_with_secret(command, flags=FLAGS, parent=parent, proxy=True) as site:
        fill_until_cached(site.cluster, **site.files("root"))
        yield site


def play(site: SecretSite, seed: str, actions: Sequence[str], features: Sequence[str]) -> Context:
    """Run a round with these names of faults and maintenance. Raises Violation, or the error of an action."""
    is_calm = set(actions) <= set(MAINTENANCE)

    async def disturb(run: Context) -> None:
        is_over = threading.Event()
        async with asyncio.TaskGroup() as group:
            for _ in range(2 if THREADS in features else 0):
                group.create_task(asyncio.to_thread(work_in_thread, run, is_over))
            try:
                await act(run)
            finally:
                is_over.set()

    async def act(run: Context) -> None:
        nemesis = Nemesis(site.cluster, random.Random(seed))
        for action in actions:
            await asyncio.sleep(nemesis.rng.uniform(1.0, 2.0))
            if action in MAINTENANCE:
                await MAINTENANCE[action](site, run)
            else:
                await asyncio.to_thread(_strike, nemesis, action)
            check_members(nemesis)

    setting = Setting(
        seed=seed,
        endpoints=site.endpoints,
        credentials=partial(site.credentials, with_password="login" in features),
        features=features,
        is_calm=is_calm,
        # A client with one endpoint waits for the start of its member, which is slow on a busy host.
        ttl_s=30 if is_calm else 4,
        timeout_s=PATIENCE_S if is_calm else 4.0,
    )
    return asyncio.run(run_application(setting, disturb))


def _strike(nemesis: Nemesis, fault: str) -> None:
    nemesis.do(fault)
    time.sleep(nemesis.rng.uniform(0.2, FAULT_S))
    check_members(nemesis)
    nemesis.repair()


def check_members(nemesis: Nemesis) -> None:
    cluster, crashed = nemesis.cluster, nemesis.crashed()
    require(not crashed, "no member ends by itself", *(cluster.log_tail(name) for name in crashed))
    for name in cluster.names:
        for line in cluster.log_path(name).read_text().splitlines():
            is_alarming = any(word in line for word in ("CRITICAL", "Traceback", "is damaged"))
            require(not is_alarming, "no member reports a bug or damage", name, line)


def _passes(site: SecretSite, seed: str, number: int) -> bool:
    name, began = f"{seed}-{number}", time.monotonic()
    rng = random.Random(name)
    actions = [*rng.sample(FAULTS, 2 * (number % 2)), *rng.sample(list(ROUTINE), 3 - number % 2)]
    if number % 5 in (2, 3):
        actions[-1] = "rotate_secret"
    rng.shuffle(actions)
    features = draw_features(rng) + [THREADS] * (number % 4 in (1, 2))
    say(f"{name}: {', '.join(actions)}; with {', '.join(features)}")
    try:
        run = play(site, name, actions, features)
    except Exception:
        report_failure(site, "production", seed, number)
        return False
    revisions = run.history.revision - run.history.first
    say(f"  good: {revisions} revisions, {len(run.checks)} checks, {time.monotonic() - began:.0f} s")
    return True


def report_failure(site: Site, program: str, seed: str, number: int) -> None:
    """Print the current exception, stop the members, and keep their files."""
    say(f"  FAILED: {traceback.format_exc()}")
    site.cluster.down(keep_data=True)
    kept = shutil.copytree(site.cluster.directory, HOME / f"failed-{program}-{seed}-{number}", dirs_exist_ok=True)
    say(f"  kept in {kept}\n  replay: python -m tests.nemesis.{program} --seed {seed} --first {number} --rounds 1")


def parse_rounds(program: str, description: str | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=f"python -m tests.nemesis.{program}", description=description)
    parser.add_argument("--rounds", type=int, default=10, help="it stops at the first that fails")
    parser.add_argument("--seed", default="1", help="of the actions and features")
    parser.add_argument("--first", type=int, default=1, help="number of the first round")
    return parser.parse_args()


def main() -> int:
    options = parse_rounds("production", __doc__)
    logging.getLogger("raftkv").setLevel(logging.CRITICAL)  # The client logs each planned failure of a job.
    HOME.mkdir(parents=True, exist_ok=True)
    end = options.first + options.rounds
    for first in range(options.first, end, ROUNDS_PER_CLUSTER):
        with small_site(HOME) as site:
            if not all(_passes(site, options.seed, number) for number in range(first, end)[:ROUNDS_PER_CLUSTER]):
                return 1
    say(f"{options.rounds} rounds have passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
