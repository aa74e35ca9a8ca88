"""The first commands of the README, the tutorial and Getting started, exactly as printed.

They install raftkv into an empty home directory, and run in a network namespace, so that no address is replaced.

docs/glossary.md explains *secret*.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.page import ROOT, TUTORIAL, Page
from tests.docs.shell import examples, shell
from tests.needs import missing, needs
from tests.pinned import pip_variables
from tests.wheels import copy_source

pytestmark = needs("unshare", "nsenter", "ip")

README, GETTING_STARTED = Page(ROOT / "README.md"), Page(ROOT / "docs/getting-started.md")
WAIT = "raftkv --dial-timeout 1m --command-timeout 1m get none"


def block(page, words):
    return next(one for one in page.blocks if words in one.text)


def run(bash, command):
    status, printed = bash.run(command)
    assert status == 0, "\n".join([command, *printed])
    return printed


@pytest.fixture
def inside():
    """The prefix for a command that runs in the namespace."""
    script = "ip link set lo up && ip address add 10.0.0.0/24 dev lo && echo ready && exec cat"
    with subprocess.Popen(
        ["unshare", "-rn", "sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        if not holder.stdout.readline():
            missing("needs the permission to create a network namespace")
        yield ["nsenter", "--target", str(holder.pid), "--user", "--net", "--preserve-credentials"]


@pytest.fixture
def environment(tmp_path):
    """That of a new login, with this user's settings for pip, and our pinned versions."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("RAFTKV_", "ETCD", "PYTHON"))}
    for name in (".config", ".pip", ".cache"):
        (tmp_path / name).symlink_to(Path.home() / name)
    return kept | pip_variables(tmp_path) | {"HOME": str(tmp_path), "PATH": f"{sys.base_prefix}/bin:{os.defpath}"}


@pytest.fixture
def checkout(tmp_path):
    return copy_source(tmp_path / "raftkv")


def lose_a_zone(bash):
    (up,) = (step.command for step in examples(block(TUTORIAL, "cluster up")) if "cluster up" in step.command)
    try:
        endpoints = re.search(r"RAFTKV_ENDPOINTS=\S+", "\n".join(run(bash, up)))[0]
        run(bash, "raftkv cluster kill --zone a")
        run(bash, f"{endpoints} {WAIT}")
    finally:
        run(bash, "raftkv cluster down")


def use_the_cluster_as_in_the_readme(bash):
    """Its commands must be those that have started the running cluster."""
    create, serve, log_in = block(README, "secret create").text.split("\n\n")
    for text, words in ((create, "secret create"), (serve, "--initial-cluster")):
        command = shlex.split(text, comments=True)
        assert shlex.split(block(GETTING_STARTED, words).text)[: len(command)] == command
    run(bash, " && ".join(log_in.splitlines()))
    run(bash, shlex.join(["python", "-c", block(README, "raftkv.connect").text]))
    assert run(bash, "raftkv get shop/mails/jobs/ --prefix --print-value-only") == ["welcome, Ann"]


def test_a_newcomer_installs_raftkv_and_uses_it_from_another_shell(checkout, environment, inside):
    create, install = block(GETTING_STARTED, "-m venv").lines
    (serve,) = block(GETTING_STARTED, "raftkv serve\n").lines
    assert block(TUTORIAL, "-m venv").lines == (create, install)
    with shell(checkout, environment) as first:
        run(first, f"{create} && {install}")
        run(first, " && ".join(line.partition("#")[0] for line in block(GETTING_STARTED, "pip wheel").lines))
        run(first, f"{shlex.join([*inside, 'sh', '-c', serve])} 2> serve.log & {shlex.join(inside)} {WAIT}")

        with shell(checkout.parent, environment, inside) as other:
            for example in examples(block(GETTING_STARTED, "$ raftkv put greeting")):
                assert not other.try_out(example, example.command)
            for page in (README, GETTING_STARTED):
                run(other, shlex.join(["python", "-c", block(page, "raftkv.connect").text]))
            lose_a_zone(other)

    with shell(checkout.parent, environment, inside) as hosts:
        run(hosts, create.partition("&&")[2])
        run(hosts, block(GETTING_STARTED, "secret create").text)
        own, shared = block(GETTING_STARTED, "--initial-cluster").text.strip().split("--initial-cluster ")
        for number in "123":
            on_host = own.replace("n1", f"n{number}").replace("10.0.0.1", f"10.0.0.{number}")
            run(hosts, f"{on_host} --initial-cluster {shared} 2> {number}.log &")
        run(
            hosts,
            " && ".join(f"{WAIT} --secret-file cluster.secret --endpoints 10.0.0.{number}:2379" for number in "123"),
        )
        assert "10.0.0.3:2379" in "".join(run(hosts, block(GETTING_STARTED, "endpoint status").text))
        create_login, put = block(GETTING_STARTED, "login create").lines
        run(hosts, f"{create_login} && unset RAFTKV_SECRET_FILE RAFTKV_ENDPOINTS")
        assert run(hosts, put) == ["OK"]
        use_the_cluster_as_in_the_readme(hosts)
