"""The name servers have the effects on the real resolver that other tests rely on."""

import socket
import subprocess
import time

import pytest

from tests.needs import needs
from tests.rigs.resolver import with_resolver


def found(name):
    try:
        return {address[0] for *_, address in socket.getaddrinfo(name, 1)}
    except socket.gaierror as error:
        return error.errno


@with_resolver(options="timeout:1 attempts:1", search="other.test test")
def test_the_resolver_follows_the_records_and_faults_of_its_name_servers(resolver):
    resolver.records.update({"a.test": "127.0.0.2 127.0.0.3", "b.test": "127.0.0.4"})
    assert (found("a"), found("c.test")) == ({"127.0.0.2", "127.0.0.3"}, socket.EAI_NONAME)
    assert subprocess.check_output(["getent", "hosts", "b.test"]).startswith(b"127.0.0.4")

    for mode, error in {"servfail": socket.EAI_AGAIN, "nxdomain": socket.EAI_NONAME}.items():
        resolver.set(mode, "a.test")
        assert (found("a.test."), found("b.test.")) == (error, {"127.0.0.4"})

    resolver.records["a.test"] = "127.0.0.5"
    resolver.servers[0].set("silent")
    resolver.servers[1].set("healthy", delay_s=0.2)
    began = time.monotonic()
    assert found("a.test") == {"127.0.0.5"}
    assert time.monotonic() - began > 1.1


@with_resolver()
def fail(resolver, text):
    raise ValueError(text)


@needs("mount")
def test_a_failure_in_the_process_with_the_resolver_fails_the_test(capfd):
    with pytest.raises(AssertionError):
        fail(text="planted")

    assert "ValueError: planted" in capfd.readouterr().err
