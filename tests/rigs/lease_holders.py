"""Clients that each keep a lease alive at one member of a `Site`, as the user shop, until an ExitStack ends."""

from __future__ import annotations

import json
import ssl
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress

import raftkv
from raftkv.errors import LeaseLost
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from raftkv.pb import paths
from tests.rigs.production import PASSWORD, Site

START_S = 60.0

IsLost = Callable[[], bool]


def python_lock(site: Site, name: str, ttl_s: int, stack: ExitStack) -> IsLost:
    kv = stack.enter_context(raftkv.connect(site.cluster.endpoint(name), timeout=START_S, **site.files("shop")))
    stack.enter_context(suppress(LeaseLost))
    return stack.enter_context(kv.lock(f"shop/lock/{name}", ttl=ttl_s)).lost.is_set


def go_lease(site: Site, name: str, ttl_s: int, stack: ExitStack) -> IsLost:
    """etcdctl ends when it has had no response for a TTL."""
    program, _, *flags = site.etcdctl("shop", with_password=True)
    flags += [f"--endpoints={site.cluster.endpoint(name)}", f"--dial-timeout={START_S:g}s"]
    lease_id = _lease_with_key(site, f"shop/go/{name}", ttl_s)
    # With the cluster's token, its reaper ends the process if this one dies.
    command = ["env", f"{TOKEN_VARIABLE}={site.cluster.state.token}", program, *flags]
    process = subprocess.Popen([*command, "lease", "keep-alive", f"{lease_id:x}"], stdout=subprocess.PIPE)
    stack.enter_context(process)
    stack.callback(process.kill)
    first_line = process.stdout.readline()
    assert b"keepalived" in first_line, first_line
    return lambda: process.poll() is not None


def json_lease(site: Site, name: str, ttl_s: int, stack: ExitStack) -> IsLost:
    ca, cert, key = site.files("shop").values()
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(cert, key)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))

    def post(path: str, fields: dict, token: str = "") -> dict:
        url, headers = f"{site.cluster.endpoint(name)}/v3/{path}", {"Authorization": token} if token else {}
        with opener.open(
            urllib.request.Request(url, json.dumps(fields).encode(), headers), timeout=START_S
        ) as response:
            return json.load(response)

    token = post("auth/authenticate", {"name": "shop", "password": PASSWORD})["token"]
    is_over, is_lost, valid_until = threading.Event(), threading.Event(), time.monotonic() + ttl_s
    lease_id = _lease_with_key(site, f"shop/json/{name}", ttl_s)

    def renew() -> None:
        nonlocal valid_until
        while not is_lost.is_set() and not is_over.wait(ttl_s / 5):
            sent_at, answer = time.monotonic(), {}
            with suppress(OSError):  # The lease is lost only if no later attempt succeeds in time.
                answer = post("lease/keepalive", {"ID": lease_id}, token)
            if time.monotonic() > valid_until:
                is_lost.set()
            valid_until = max(valid_until, sent_at + int(answer.get("result", {}).get("TTL", 0)))

    thread = threading.Thread(target=renew)
    thread.start()
    stack.callback(thread.join)
    stack.callback(is_over.set)
    return lambda: is_lost.is_set() or time.monotonic() > valid_until


def _lease_with_key(site: Site, key: str, ttl_s: int) -> int:
    with site.caller() as caller:
        lease_id = caller.call(paths.LEASE_GRANT, TTL=ttl_s).ID
        caller.call(paths.PUT, key=key.encode(), lease=lease_id)
    return lease_id
