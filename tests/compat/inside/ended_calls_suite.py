"""etcdctl and aetcd when a server ends a call that etcd leaves open. Either way, nothing may be repeated or lost
in silence.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections.abc import Iterator

import aetcd
import pytest

SERVER = os.environ["TESTED_SERVER"]
PAUSE_S = 36.0
"""Longer than raftkv waits for a client that reads nothing."""
WAIT_S = 20.0


def etcdctl(*words: str, text: str = "") -> str:
    return subprocess.check_output(["etcdctl", "--endpoints", SERVER, *words], input=text, text=True, timeout=WAIT_S)


async def through_a_pause(*words: str, text: bytes, pause_after: bytes) -> None:
    """Run etcdctl so that it receives nothing for `PAUSE_S` after it has first sent these bytes."""
    paused_until: list[float] = []
    now = asyncio.get_running_loop().time

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_request: bool) -> None:
        while data := await reader.read(1 << 16):
            if is_request and pause_after in data:
                paused_until.append(now() + PAUSE_S)
            if paused_until and not is_request:
                await asyncio.sleep(paused_until[0] - now())
            writer.write(data)
        writer.close()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        responses, requests = await asyncio.open_connection(*SERVER.split(":"))
        await asyncio.gather(copy(reader, requests, is_request=True), copy(responses, writer, is_request=False))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as proxy:
        # Keepalives would take the pause for a lost connection.
        flags = ("--endpoints", f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}", "--keepalive-time=5m")
        process = await asyncio.create_subprocess_exec("etcdctl", *flags, *words, stdin=subprocess.PIPE)
        await process.communicate(text)
    assert paused_until, "the request was not seen"


def test_a_write_of_a_paused_go_client_is_applied_once() -> None:
    """From grpc-go 1.73 on, as in etcdctl 3.5.28, the client repeats a call that the server has reset with CANCEL."""
    etcdctl("put", "beyond-the-window", text="v" * 100_000)
    txn = b"\nput once x\nget beyond-the-window\n\n\n"

    asyncio.run(through_a_pause("--command-timeout=2m", "txn", text=txn, pause_after=b"once"))

    assert json.loads(etcdctl("get", "once", "-w", "json"))["kvs"][0]["version"] == 1


@pytest.fixture
def user() -> Iterator[None]:
    """The user `ann`, who may read the key `watched`."""
    for line in (
        "user add root:secret",
        "user grant-role root root",
        "user add ann:secret",
        "role add reader",
        "role grant-permission reader read watched",
        "user grant-role ann reader",
        "auth enable",
    ):
        etcdctl(*line.split())
    yield
    for line in ("--user root:secret auth disable", "user delete root", "user delete ann", "role delete reader"):
        etcdctl(*line.split())


def revoke_and_put() -> None:
    etcdctl("--user", "root:secret", "role", "revoke-permission", "reader", "watched")
    etcdctl("--user", "root:secret", "put", "watched", "after")


@pytest.mark.usefixtures("user")
def test_a_go_watch_whose_permission_is_revoked_gets_the_event_or_an_error() -> None:
    etcdctl("--user", "root:secret", "put", "watched", "before")
    start = json.loads(etcdctl("--user", "root:secret", "get", "watched", "-w", "json"))["kvs"][0]["mod_revision"]
    command = ["etcdctl", "--endpoints", SERVER, "--user", "ann:secret", "watch", "watched", f"--rev={start}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as watch:
        try:
            assert "before\n" in watch.stdout

            revoke_and_put()

            # The second line is printed only for a response with an error, and not if the channel just closes.
            assert any(line.startswith(("after", "watch was canceled (")) for line in watch.stdout)
        finally:
            watch.kill()


@pytest.mark.usefixtures("user")
def test_an_aetcd_watch_whose_permission_is_revoked_gets_the_event_or_an_error() -> None:
    async def next_value() -> bytes | None:
        host, _, port = SERVER.rpartition(":")
        async with aetcd.Client(host, int(port), username="ann", password="secret") as client:
            watch = await client.watch(b"watched")
            await asyncio.to_thread(revoke_and_put)
            try:
                return (await asyncio.wait_for(anext(aiter(watch)), WAIT_S)).kv.value
            except aetcd.RevisionCompactedError:
                return None

    assert asyncio.run(next_value()) in (b"after", None)
