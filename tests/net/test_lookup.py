"""Remembered addresses, with the C library's resolver and name servers of our own.

`with_resolver` runs a test in a process with name servers that the test controls. `relays_to` puts TCP relays with
adjustable faults before servers.
"""

import ast
import asyncio
import os
import select
import socket
import threading
import time
from pathlib import Path

import pytest
import uvloop

import raftkv
from raftkv.net import lookup
from raftkv.net.connecting import resolved
from raftkv.net.lookup import known_addresses, name_of, prefetch_addresses, remembered_names
from tests.client.bad_network import relays_to
from tests.rigs.resolver import with_resolver
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

ENDLESS_RESOLVER_OPTIONS = "timeout:30 attempts:5"
"""With these options, whatever waits for a silent name server misses its deadline."""


def address(host):
    """The blocking lookup and that of the event loop must agree."""
    blocking, awaited = known_addresses(host, 7, WAIT_S), asyncio.run(asyncio.wait_for(resolved(host, 7), WAIT_S))
    return blocking[0][1] if blocking == awaited else None


def is_unknown(host):
    try:
        address(host)
    except socket.gaierror:
        return True
    return False


@with_resolver(options=ENDLESS_RESOLVER_OPTIONS)
def test_the_last_answer_is_used_and_reported_only_while_the_name_servers_fail(resolver):
    resolver.records["a.test"] = "127.0.0.2"
    for mode in ("servfail", "refused", "silent"):
        resolver.set("healthy")
        wait_for(lambda: address("a.test") and not remembered_names())

        resolver.set(mode)

        wait_for(lambda: address("a.test") == ("127.0.0.2", 7) and remembered_names() == ["a.test"])


@with_resolver()
def test_a_new_address_and_a_deleted_name_replace_the_last_answer(resolver):
    assert is_unknown("a.test")
    for new, delay_s in (("127.0.0.2", 0), ("127.0.0.3", 0), ("127.0.0.4", 0.4)):
        resolver.set("healthy", delay_s=delay_s)
        resolver.records["a.test"] = new
        wait_for(lambda new=new: address("a.test") == (new, 7))

    resolver.set("nxdomain")
    wait_for(lambda: is_unknown("a.test"))

    resolver.set("servfail")
    assert is_unknown("a.test")


@with_resolver(sources="files dns files")
def test_a_source_after_dns_does_not_make_a_failure_look_like_a_deleted_name(resolver):
    """Red Hat's systems have `myhostname` there."""
    resolver.records["a.test"] = "127.0.0.2"
    address("a.test")

    for mode in ("servfail", "refused"):
        resolver.set(mode)
        wait_for(lambda: name_of("a.test").look_up().exception())
        assert (address("a.test"), remembered_names()) == (("127.0.0.2", 7), ["a.test"]), mode

    resolver.set("nxdomain")
    wait_for(lambda: is_unknown("a.test"))


@with_resolver(options=ENDLESS_RESOLVER_OPTIONS)
def test_a_client_under_uvloop_fails_over_to_a_moved_host_without_name_servers(resolver, tmp_path):
    from raftkv.client.transport import pool

    pool.REFRESH_S = lookup.REFRESH_S = 0.1
    resolver.records.update({"a.test": "127.0.0.1", "b.test": "127.0.0.9"})

    async def fail_over(network, port):
        kv = raftkv.aio.connect([network.endpoints[0].replace("localhost", "a.test"), f"b.test:{port}"], timeout=WAIT_S)
        await kv.put("k", "before")
        resolver.records["b.test"] = "127.0.0.1"
        await asyncio.to_thread(wait_for, lambda: name_of("b.test").answer == name_of("a.test").answer)
        resolver.set("silent")
        own = [asyncio.ensure_future(asyncio.get_running_loop().getaddrinfo("burnt.test", 1)) for _ in range(8)]
        network.new_connections, network.holds_responses = "ignored", True
        await kv.put("k", "after")
        return not any(one.done() for one in own)

    with servers_in(tmp_path) as servers:
        server = servers.start().ready()
        with relays_to([server.endpoint]) as network:
            has_succeeded = uvloop.new_event_loop().run_until_complete(fail_over(network, server.client_port))
    os._exit(0 if has_succeeded else 1)  # An orderly exit would wait for the program's own lookups.


@with_resolver(options=ENDLESS_RESOLVER_OPTIONS)
def test_a_new_client_waits_for_a_slow_name_server_but_not_for_a_silent_one(resolver, tmp_path):
    """The remembered address could be that of a cluster which is retired, but still runs."""
    resolver.records["a.test"] = "127.0.0.9"
    address("a.test")
    with servers_in(tmp_path) as servers:
        port = servers.start().ready().client_port
        resolver.records["a.test"] = "127.0.0.1"
        resolver.set("healthy", delay_s=0.3)

        with socket.create_server(("127.0.0.9", port)) as retired:
            with raftkv.connect(f"a.test:{port}", timeout=WAIT_S) as kv:
                kv.put("k", "moved")
            assert not select.select([retired], [], [], 0)[0]

        resolver.set("silent")
        wait_for(lambda: not name_of("a.test").look_up().done())
        with raftkv.connect(f"a.test:{port}", timeout=WAIT_S) as kv:
            assert kv.get("k").value == b"moved"


@with_resolver(options=ENDLESS_RESOLVER_OPTIONS)
def test_a_fork_does_not_wait_for_a_silent_name_and_the_child_can_look_up_names(resolver):
    resolver.records.update({"known.test": "127.0.0.2", "new.test": "127.0.0.3"})
    address("known.test")
    resolver.set("silent", "known.test", "silent.test")
    with raftkv.connect("silent.test:1"):
        prefetch_addresses(["silent.test"])
        began = time.monotonic()

        if not (child := os.fork()):
            os._exit((address("known.test"), address("new.test")) != (("127.0.0.2", 7), ("127.0.0.3", 7)))

        assert time.monotonic() - began < 15
        assert os.waitpid(child, 0)[1] == 0


@with_resolver(options=ENDLESS_RESOLVER_OPTIONS)
def test_s3_is_reached_on_a_new_connection_without_name_servers(resolver):
    from http.server import BaseHTTPRequestHandler, HTTPServer

    from raftkv.net.s3 import Limits, S3Client

    server = HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler)  # It responds with 501, and closes the connection.
    threading.Thread(target=server.serve_forever, daemon=True).start()
    resolver.records["s3.test"] = "127.0.0.9 127.0.0.1"
    os.environ.update(
        AWS_ACCESS_KEY_ID="key",
        AWS_SECRET_ACCESS_KEY="secret",
        AWS_EC2_METADATA_DISABLED="true",
        AWS_ENDPOINT_URL=f"http://s3.test:{server.server_port}",
    )
    client = S3Client(limits=Limits(timeout_s=WAIT_S))

    for mode in ("healthy", "servfail", "silent"):
        resolver.set(mode)
        assert client.call("get_object", Bucket="bucket", Key="key").status == 501, mode


def test_a_lookup_without_a_thread_counts_as_failed(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(lookup, "_names", {})
    lookup.recall({"known.test": [(socket.AF_INET, ("127.0.0.2", 0))]})
    monkeypatch.setattr(threading.Thread, "start", refuse)

    prefetch_addresses(["known.test", "new.test"])

    assert (address("known.test"), remembered_names()) == (("127.0.0.2", 7), ["known.test"])
    with pytest.raises(OSError, match="can't start new thread"):
        address("new.test")


@pytest.mark.parametrize(
    ("module", "is_used"), [("gevent._socketcommon", False), ("eventlet.support.greendns", False), ("program", True)]
)
def test_a_replacement_of_getaddrinfo_is_used_unless_it_is_for_greenlets(module, is_used, monkeypatch):
    """With gevent's, each lookup would leak two descriptors."""

    def replacement(*_, **__):
        return []

    replacement.__module__ = module
    monkeypatch.setattr(socket, "getaddrinfo", replacement)

    assert (lookup.addresses_of("localhost", 7) == []) is is_used


def test_the_number_of_remembered_names_is_limited(monkeypatch):
    monkeypatch.setattr(lookup, "_names", {})
    found = [(socket.AF_INET, ("127.0.0.1", 0))]

    lookup.recall({f"{number}.test": found for number in range(lookup.NAMES_MAX + 5)})

    assert len(lookup.answers()) == lookup.NAMES_MAX


RESOLVING = {
    *("getaddrinfo", "getnameinfo", "gethostbyname", "gethostbyname_ex", "gethostbyaddr", "getfqdn"),
    *("create_connection", "open_connection", "sock_connect", "create_server", "create_datagram_endpoint"),
    *("urlopen", "HTTPConnection", "HTTPSConnection", "PoolManager", "create_client"),
    *("secure_channel", "insecure_channel", "SysLogHandler", "SocketHandler", "HTTPHandler"),
}
ALLOWED = {
    "net/lookup.py": ["getaddrinfo"] * 2,
    # These get IP addresses or sockets.
    "net/connecting.py": ["create_connection", "sock_connect"],
    "net/listeners/listener.py": ["create_server"],
    "client/transport/channel.py": ["create_connection"],
    "transport/dialing.py": ["create_connection"],
    "transport/failure_detection.py": ["open_connection"] * 2,
    "startup/reachable.py": ["connect"],
    "startup/free_ports.py": ["bind"],
    "cli/page/link.py": ["HTTPConnection"],
    # This replaces the lookup of botocore.
    "net/s3.py": ["create_client", "create_connection", "create_connection"],
}
TOOLS = ("lab/", "cli/diagnosis/through_grpcio.py", "cli/serve/health_check.py")
"""These are no part of a member or client."""


def resolving_calls(source):
    if not any(word in source for word in (*RESOLVING, "start_server", ".connect", ".bind", ".sendto")):
        return []  # Parsing all modules takes seconds.
    found = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(attr=name) | ast.alias(name=name) if name in RESOLVING:
                found.append(name)
            case ast.Attribute(ast.Name("asyncio"), "start_server" as name):
                found.append(name)
            case ast.Call(ast.Attribute(attr="connect" | "connect_ex" | "bind" | "sendto" as name), [*_, ast.Tuple()]):
                found.append(name)
    return sorted(found)


@pytest.mark.long
def test_members_and_clients_look_up_names_only_through_the_lookup_module():
    package = Path(raftkv.__file__).parent
    found = {path.relative_to(package).as_posix(): resolving_calls(path.read_text()) for path in package.rglob("*.py")}

    assert {name: calls for name, calls in found.items() if calls and not name.startswith(TOOLS)} == ALLOWED


@pytest.mark.parametrize(
    "source", ["socket.getfqdn()", "from socket import getaddrinfo as ask", "one.connect((host, 1))"]
)
def test_another_way_to_look_up_a_name_is_found(source):
    assert resolving_calls(source)


@with_resolver()
def test_macos_keeps_the_last_answer_because_every_failure_looks_like_a_deleted_name(resolver):
    lookup.platform = "darwin"
    resolver.records["a.test"] = "127.0.0.2"
    address("a.test")

    resolver.set("nxdomain")
    wait_for(lambda: name_of("a.test").look_up().exception())

    assert address("a.test") == ("127.0.0.2", 7)
