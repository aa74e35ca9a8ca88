"""The routine work of an operator, beside a running application."""

from __future__ import annotations

import asyncio
import io
import subprocess
import sys

from tests.application import running
from tests.application.context import PATIENCE_S, Context
from tests.application.history import require
from tests.rigs.production import Site
from tests.rigs.production_secret import SecretSite


async def _wait_until_serving(site: Site, run: Context) -> None:
    for endpoint in site.endpoints:
        async with run.connect(endpoints=[endpoint], timeout=PATIENCE_S) as kv:
            await kv.get(run.key("any"))


async def restart(site: Site, run: Context) -> None:
    """Restart the member on which a client depends, and then the leader."""
    cluster = site.cluster
    for choose in (lambda: cluster.names[0], cluster.wait_for_leader):
        await asyncio.to_thread(cluster.restart, await asyncio.to_thread(choose))
        await _wait_until_serving(site, run)


async def rotate_secret(site: SecretSite, run: Context) -> None:
    """Take the three steps of the manual, with two rounds of restarts."""
    for step in ("add", "retire"):
        await _command(site, "secret", step, str(site.secret_file))
        for name in site.cluster.names:
            await asyncio.to_thread(site.cluster.restart, name)
            await _wait_until_serving(site, run)
        site.replace_logins()


async def compact(_site: Site, run: Context) -> None:
    await running.compact(run)


async def defragment(site: Site, run: Context) -> None:
    for endpoint in site.endpoints:
        with run.tolerating_faults():
            await run.root.maintenance.defragment(endpoint)


async def save_snapshot(_site: Site, run: Context) -> None:
    with run.tolerating_faults():
        await run.root.snapshot(io.BytesIO())


async def export_and_import(site: Site, run: Context) -> None:
    """Return to exported settings. The lock and the jobs among them must stay as they are."""
    kv, prefix = run.root, f"settings/{run.setting.seed}/"
    await _wait_until_serving(site, run)
    queue = kv.queue(prefix + "mail", ttl=PATIENCE_S)
    await kv.put(prefix + "mode", "blue")
    await queue.put("finished")
    exported = await _command(site, "export", prefix)
    await kv.put_many({prefix + "mode": "green", prefix + "surplus": ""})
    await (await queue.get(timeout=PATIENCE_S)).done()
    await queue.put("waiting")
    async with kv.lock(prefix + "lock", ttl=PATIENCE_S) as lock:
        await _command(site, "import", "-", "--prefix", prefix, "--prune", "--without-jobs", stdin=exported)
        require(await kv.exists(lock.key), "an import ends no lock", lock.key)
    values = [item.text async for item in kv.range(prefix=prefix)]
    require(values == ["waiting", "blue"], "an import restores settings, and leaves jobs alone", values)


async def _command(site: Site, *arguments: str, stdin: bytes = b"") -> bytes:
    timeouts = [f"--{name}-timeout={PATIENCE_S:g}s" for name in ("dial", "command")]
    command = [sys.executable, "-m", "raftkv", *site.etcdctl("root")[1:], *timeouts, *arguments]
    done = await asyncio.to_thread(subprocess.run, command, input=stdin, capture_output=True, timeout=2 * PATIENCE_S)
    require(done.returncode == 0, "maintenance succeeds", arguments, done.stderr)
    return done.stdout


ROUTINE = {work.__name__: work for work in (restart, compact, defragment, save_snapshot, export_and_import)}
MAINTENANCE = ROUTINE | {"rotate_secret": rotate_secret}
