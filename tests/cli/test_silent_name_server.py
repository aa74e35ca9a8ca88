"""Commands with host names, while the real resolver waits five seconds for the first of two name servers.

The doctor is the health check `raftkv doctor`. A drill (`raftkv drill`) injects faults into a running cluster.
`with_resolver` runs a test in a process with name servers that the test controls.
"""

import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from raftkv.cli.clients import HALF_OF_NAMES, await_dns
from raftkv.cli.options import Settings
from raftkv.net.caller import Caller, Timeouts
from raftkv.net.lookup import FIRST_ANSWER_S, answers, name_of
from raftkv.pb import paths
from tests.cli.test_rpc import refusing, respond_normally, serving
from tests.nemesis.surroundings import named_endpoints, named_site
from tests.rigs.resolver import with_resolver
from tests.support import wait_for

ON_A_BUSY_HOST = """
import runpy
from raftkv.cli.diagnosis import reports
reports.DIAL_WAIT_S, reports.ANSWER_WAIT_S = 2, 4  # Still too short for a lookup.
runpy.run_module("raftkv", run_name="__main__")
"""


def run(site, endpoints, words, codes=(0,)):
    flags = [f"--{name.replace('_', '')}={path}" for name, path in site.files("root").items()]
    command = [sys.executable, "-c", ON_A_BUSY_HOST, "--endpoints", ",".join(endpoints), *flags, *words.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode in codes, done
    return done.stdout


@with_resolver()
def test_commands_wait_for_the_names_of_endpoints_and_members(resolver, tmp_path):
    with named_site(resolver, tmp_path) as site, ThreadPoolExecutor(6) as pool:
        names, address = named_endpoints(site, resolver), site.endpoints[:1]
        resolver.servers[0].set("silent")
        put = pool.submit(run, site, names, "put key value")
        export = pool.submit(run, site, names, "export data/1")
        why = pool.submit(run, site, names, "why")
        status = pool.submit(run, site, address, "endpoint status --cluster")
        # The doctor finds that all members share a host.
        doctors = [pool.submit(run, site, given, "doctor --json", (2,)) for given in (names[:2], address)]

        assert put.result() == "OK\n"
        assert "data/1" in export.result()
        assert "n3" in why.result()
        assert len(status.result().splitlines()) == 3
        for doctor in doctors:
            report = json.loads(doctor.result())
            assert report["answering"] == 3, report
            assert "grpcio" not in str(report["findings"]), report


@pytest.mark.before_release
@with_resolver()
def test_a_drill_waits_for_the_names_of_endpoints_and_members(resolver, tmp_path):
    with named_site(resolver, tmp_path) as site:
        resolver.servers[0].set("silent")

        run(site, named_endpoints(site, resolver)[:1], "drill --fault transfer --max-outage 4s")


@with_resolver(options="timeout:30")
def test_a_command_waits_for_no_name_that_it_can_do_without(resolver):
    resolver.records.update({"a.test": "127.0.0.1", "b.test": "127.0.0.1"})
    resolver.set("silent", "silent.test")

    await_dns(Settings(endpoints=("silent.test:1", "a.test:1", "b.test:1")), share=HALF_OF_NAMES)
    await_dns(Settings(endpoints=("silent.test:1", "127.0.0.1:1")))
    await_dns(Settings(endpoints=("silent.test:1",), command_timeout=1))
    await_dns(Settings(endpoints=("mistyped.test:1",)))

    assert answers().keys() == {"a.test", "b.test"}
    assert time.monotonic() - name_of("silent.test").asked_at < FIRST_ANSWER_S


@with_resolver()
def test_a_caller_fails_over_to_an_unused_name_without_name_servers(resolver):
    resolver.records.update({"a.test": "127.0.0.1", "b.test": "127.0.0.1"})
    with serving(respond_normally) as first, serving(respond_normally) as second:
        endpoints = [first.endpoint.replace("127.0.0.1", "a.test"), second.endpoint.replace("127.0.0.1", "b.test")]
        with Caller(endpoints, Timeouts(call_s=30, dial_s=30)) as caller:
            caller.call(paths.RANGE)
            wait_for(lambda: "b.test" in answers(), "the address of the unused endpoint")
            resolver.set("silent")
            first.behave = refusing(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
            caller.call(paths.RANGE)

    assert second.calls == [paths.RANGE]
