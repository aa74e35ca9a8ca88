"""A member restarts without name servers, but takes no remembered address as proof of where it runs.

`with_resolver` runs a test in a process with name servers that the test controls.
"""

import asyncio
import json
from unittest.mock import patch

import pytest

import raftkv
from raftkv.config import ServerConfig
from raftkv.embedded.create_or_join import address_towards, own_url
from raftkv.net import lookup
from raftkv.startup import stored_addresses
from raftkv.startup.own_address import listened_urls
from raftkv.startup.reachable import own_addresses
from raftkv.startup.stored_addresses import FILE, recall_addresses
from tests.net.test_lookup import ENDLESS_RESOLVER_OPTIONS
from tests.rigs.resolver import with_resolver
from tests.server.process import READY_LOG_LINE, servers_in
from tests.support import WAIT_S, free_port, wait_for


def stored_names(directory):
    return {name for path in directory.rglob(FILE) for name in json.loads(path.read_text())["names"]}


@with_resolver(options=ENDLESS_RESOLVER_OPTIONS)
def test_all_members_restart_without_name_servers(resolver, tmp_path):
    resolver.records.update({"a.test": "127.0.0.1", "b.test": "127.0.0.1"})
    with servers_in(tmp_path) as servers:
        urls = {name: f"http://{name}.test:{port}" for name, port in zip("ab", servers.ports(2), strict=True)}

        def start(name):
            return servers.start(
                *("--name", name, "--initial-cluster", ",".join(map("=".join, urls.items()))),
                *("--initial-advertise-peer-urls", urls[name]),
                *("--listen-peer-urls", urls[name].replace("b.test", "127.0.0.1")),
                data_dir=tmp_path / name,
            )

        for count, mode in enumerate(("healthy", "silent", "servfail"), 1):
            resolver.set(mode)
            members = [start(name) for name in urls]
            for member in members:
                member.wait_for(READY_LOG_LINE)
            with raftkv.connect(members[0].endpoint, timeout=WAIT_S) as kv:
                assert kv.increment("starts") == count, mode
            wait_for(lambda: all(stored_names(tmp_path / name) == {"a.test", "b.test"} for name in urls))
            for member in members:
                member.kill()


@with_resolver(options=ENDLESS_RESOLVER_OPTIONS)
def test_an_embedded_member_restarts_without_name_servers(resolver, tmp_path):
    resolver.records["a.test"] = "127.0.0.1"
    join = f"a.test:{free_port()}"
    for count, mode in enumerate(("healthy", "silent"), 1):
        resolver.set(mode)
        with raftkv.member(tmp_path, join=join, insecure=True, linger=0, timeout=WAIT_S) as kv:
            assert kv.increment("starts") == count, mode
            wait_for(lambda: stored_names(tmp_path))


@with_resolver()
def test_a_moved_host_waits_for_a_slow_name_server(resolver, tmp_path):
    (tmp_path / FILE).write_text(json.dumps({"own": ["192.0.2.77"], "names": {"a.test": ["192.0.2.77"]}}))
    resolver.records["a.test"] = "127.0.0.3"
    resolver.set("healthy", delay_s=1.5 * lookup.SILENT_S)

    recall_addresses(tmp_path)

    assert lookup.addresses_at_start("a.test", 1)[0][1] == ("127.0.0.3", 1)


@with_resolver()
def test_a_host_at_the_former_address_of_a_stopped_one_finds_its_own_name_and_its_other_peers(resolver, tmp_path):
    """This host is b. Every loopback address is its own, so the others are in a network for documentation."""
    names = {"a.test": ["127.0.0.2"], "b.test": ["192.0.2.2"], "c.test": ["192.0.2.3"]}
    (tmp_path / FILE).write_text(json.dumps({"own": ["192.0.2.2"], "names": names}))
    resolver.records["b.test"] = "127.0.0.2"
    resolver.set("servfail", "a.test", "c.test")

    recall_addresses(tmp_path)

    assert own_url([f"http://{name}:2380" for name in names]) == "http://b.test:2380"
    assert address_towards("http://a.test:2380", "http://b.test:2380").startswith("127.")
    assert lookup.addresses_at_start("c.test", 1)[0][1] == ("192.0.2.3", 1)


@with_resolver()
def test_a_host_has_moved_if_only_the_address_of_its_name_has_changed(resolver, tmp_path):
    """The host has a second network for its cluster."""
    resolver.records["a.test"] = "192.0.2.77"
    lookup.known_addresses("a.test", 1)
    with patch.object(stored_addresses, "is_this_host", lambda _: True), asyncio.Runner() as runner:
        runner.get_loop().create_task(stored_addresses.keep_addresses(tmp_path, list))
        runner.run(asyncio.to_thread(wait_for, lambda: stored_names(tmp_path)))
    resolver.records["a.test"] = "127.0.0.3"
    resolver.set("healthy", delay_s=1.5 * lookup.SILENT_S)

    with patch.object(lookup, "_names", {}):
        recall_addresses(tmp_path)

        assert lookup.addresses_at_start("a.test", 1)[0][1] == ("127.0.0.3", 1)


@with_resolver()
def test_only_the_name_server_proves_that_a_node_listens_at_its_peer_url(resolver, tmp_path):
    own = [*own_addresses()[:1], "127.0.0.2"]
    (tmp_path / FILE).write_text(json.dumps({"own": own, "names": {"a.test": ["127.0.0.2"]}}))
    resolver.records["a.test"] = "127.0.0.2"
    resolver.set("servfail")
    recall_addresses(tmp_path)
    urls = ("http://a.test:2380",)
    config = ServerConfig(data_dir=tmp_path, listen_peer_urls=urls)

    assert asyncio.run(listened_urls(config, urls)) == ()
    resolver.set("healthy")
    wait_for(lambda: asyncio.run(listened_urls(config, urls)) == urls)


@pytest.mark.parametrize(
    "content",
    [b"", b"\0" * 99, b"\xff", b"[]", b"[" * 5000, b'{"names": 1}', b'{"own": [], "names": {"a.test": ["b.test"]}}'],
    ids=lambda content: str(content[:12]),
)
def test_a_damaged_file_has_no_addresses(tmp_path, monkeypatch, content):
    monkeypatch.setattr(lookup, "_names", {})
    (tmp_path / FILE).write_bytes(content)

    recall_addresses(tmp_path)

    assert lookup.answers() == {}
