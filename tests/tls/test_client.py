"""Every kind of connection of the sync and async clients over TLS.

The fixture `site` has servers with and without TLS, of raftkv or of etcd, and the certificates for them.
"""

from __future__ import annotations

import io
import os
import pickle
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftkv
from raftkv.net.client_tls import ClientTls
from tests.tls.conftest import Site

pytestmark = pytest.mark.long


@pytest.fixture
def kv(site: Site) -> Iterator[raftkv.Client]:
    with raftkv.connect(site.secure, timeout=20, **site.credentials) as client:
        yield client


def test_calls_leases_locks_watches_and_snapshots_work_over_tls(kv: raftkv.Client) -> None:
    with kv.watch(prefix="sync/") as events, kv.lease(30) as lease, kv.lock("sync-lock") as lock:
        done = kv.txn().when(lock.fence).then(kv.op.put("sync/k", "v", lease=lease)).commit()

        assert done.succeeded
        assert events.next(timeout=20).events[0].value == b"v"
    assert kv.snapshot(io.BytesIO()) > 0


def test_a_member_can_be_queried_at_its_advertised_https_url(kv: raftkv.Client, site: Site) -> None:
    (member,) = kv.members()

    for endpoint in (*member.client_urls, *kv.endpoints, site.secure.removeprefix("https://")):
        assert kv.status(endpoint).member_id == member.id


@pytest.mark.asyncio
async def test_the_async_client_works_over_tls(site: Site) -> None:
    async with raftkv.aio.connect(site.secure, timeout=20, **site.credentials) as kv:
        async with kv.watch(prefix="async/") as events, kv.lease(30) as lease, kv.lock("async-lock"):
            await kv.put("async/k", "v", lease=lease)
            assert (await events.next(timeout=20)).events[0].value == b"v"
        assert await kv.snapshot(io.BytesIO()) > 0
        assert (await kv.status(site.secure)).member_id


def test_certificates_can_be_passed_as_bytes(site: Site) -> None:
    contents = {name: path.read_bytes() for name, path in site.credentials.items()}

    with raftkv.connect(site.secure, timeout=20, **contents) as kv:
        assert kv.count() >= 0


def test_an_endpoint_without_a_scheme_uses_tls_if_certificates_are_given(site: Site) -> None:
    with raftkv.connect(site.secure.removeprefix("https://"), timeout=20, **site.credentials) as kv:
        assert kv.count() >= 0


def test_an_http_endpoint_uses_no_tls_and_is_refused_beside_an_https_one(site: Site) -> None:
    with pytest.raises(raftkv.ConfigError, match="only https://, or only http://"):
        raftkv.connect([site.plain, site.secure], timeout=20, **site.credentials)

    for endpoint in (site.plain, site.secure):
        with raftkv.connect(endpoint, timeout=20, **site.credentials) as kv:
            assert kv.status(endpoint).member_id


def test_certificates_are_read_from_the_environment_with_the_endpoints(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTKV_ENDPOINTS", site.secure)
    monkeypatch.setenv("RAFTKV_CACERT", str(site.ca))
    monkeypatch.setenv("RAFTKV_CERT", str(site.client.cert))
    monkeypatch.setenv("RAFTKV_KEY", str(site.client.key))

    with raftkv.connect(timeout=20) as kv, raftkv.connect(site.plain.removeprefix("http://"), timeout=20) as other:
        assert kv.count() >= 0
        assert other.count() >= 0


FORK = """
import faulthandler, os, sys, raftkv
faulthandler.dump_traceback_later(100, exit=True)  # A hang must show where.
kv = raftkv.connect(sys.argv[1], ca_cert=sys.argv[2], cert=sys.argv[3], key=sys.argv[4], timeout=20)
kv.put("fork/before", "v")
child = os.fork()
if child == 0:
    os._exit(0 if kv.get("fork/before").text == "v" else 1)
assert os.waitpid(child, 0)[1] == 0
kv.put("fork/after", "v")
kv.close()
"""


def test_a_tls_client_works_in_parent_and_child_after_a_fork(site: Site) -> None:
    root = str(Path(__file__).parents[2])
    words = [site.secure, *map(str, site.credentials.values())]

    done = subprocess.run(
        [sys.executable, "-c", FORK, *words], env=os.environ | {"PYTHONPATH": root}, capture_output=True, timeout=120
    )

    assert done.returncode == 0, done.stderr.decode()


def test_certificate_files_are_read_again_for_each_connection(site: Site, tmp_path: Path) -> None:
    bundle = tmp_path / "ca.crt"
    bundle.write_bytes(site.ca.read_bytes())
    with raftkv.connect(site.secure, timeout=20, **site.credentials | {"ca_cert": bundle}) as kv:
        bundle.write_text("half of it is writ")
        assert kv.status(site.secure).member_id, "what was read before counts until it is whole again"

        bundle.write_bytes(site.stranger_ca.read_bytes())
        with pytest.raises(raftkv.Unavailable, match="not trusted"):
            kv.status(site.secure)


def test_clients_share_a_context_only_if_all_their_settings_are_equal(site):
    context = ClientTls(**site.credentials).context()

    assert ClientTls(**site.credentials).context() is context
    assert ClientTls(**site.credentials).context("http/1.1") is not context
    assert ClientTls(**site.credentials, is_verifying=False).context() is not context
    assert ClientTls(**site.credentials | {"ca_cert": site.stranger_ca}).context() is not context
    assert ClientTls(ca_cert=site.ca).context() is not context
    assert ClientTls().context() is not ClientTls().context()


def test_tls_settings_can_be_pickled_for_another_process(site: Site) -> None:
    tls = pickle.loads(pickle.dumps(ClientTls(**site.credentials)))

    with raftkv.Client([site.secure], timeout=20, tls=tls) as kv:
        assert kv.count() >= 0
