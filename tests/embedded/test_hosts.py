"""Applications on several hosts. Each host has a loopback address of its own.

Each runs a member of one cluster with `raftkv.member`. The doctor is the health check `raftkv doctor`.
docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import raftkv
from raftkv.system.process import end_all
from tests.embedded.conftest import Application, Applications, member_process_in
from tests.support import free_port, wait_for

pytestmark = pytest.mark.long

HOST = """
import sys, raftkv

directory, hosts, address, cluster, *flags = sys.argv[1:]
try:
    with raftkv.member(directory, join=hosts, address=address, cluster=cluster, linger=0, flags=flags, insecure=True) as kv:
        print("ready", flush=True)
        for line in sys.stdin:
            print(eval(line), flush=True)
except raftkv.MemberStartError as error:
    print(str(error).splitlines()[0], flush=True)
"""
"""Evaluates the lines that it receives."""


class Hosts:
    """Hosts with the same application."""

    def __init__(self, directory: Path, applications: Applications, cluster: str = "app", count: int = 3) -> None:
        self.port = free_port()
        self.addresses = [f"127.0.0.{number}:{self.port}" for number in range(2, 2 + count)]
        self._directory = directory
        self._applications = applications
        self._cluster = cluster

    def home(self, number: int) -> Path:
        return self._directory / f"{self._cluster}{number}"

    def start(self, number: int, *flags: str, join: str = "") -> Application:
        """Start the application on a host. Hosts are counted from 0."""
        hosts = join or ",".join(self.addresses)
        return self._applications.start(HOST, self.home(number), hosts, self.addresses[number], self._cluster, *flags)


def accepts_connections(address: str) -> bool:
    host, _, port = address.partition(":")
    try:
        socket.create_connection((host, int(port)), timeout=1).close()
    except OSError:
        return False
    return True


@pytest.fixture
def three(tmp_path: Path, applications: Applications) -> Hosts:
    return Hosts(tmp_path, applications)


def test_three_hosts_that_start_and_are_listed_in_any_order_are_one_cluster(three: Hosts) -> None:
    running = [
        three.start(number, join=",".join(sorted(three.addresses, reverse=bool(number)))) for number in (2, 0, 1)
    ]
    assert [one.line() for one in running] == ["ready"] * 3

    running[0].ask("kv.put('mode', 'blue')")

    assert [one.ask("kv.get('mode').text") for one in running] == ["blue"] * 3
    assert running[0].ask("len(kv.members())") == "3"


def test_six_hosts_with_three_voters_start_and_restart(tmp_path, applications):
    six = Hosts(tmp_path, applications, count=6)
    running = [six.start(number, "--voters=3") for number in range(6)]
    assert [one.line() for one in running] == ["ready"] * 6
    assert running[0].ask("sum(not one.is_learner for one in kv.members())") == "3"

    for number in (0, 5):
        running[number].end()
        assert six.start(number, "--voters=3").line() == "ready"


def test_a_cluster_continues_when_all_hosts_were_killed(three: Hosts) -> None:
    running = [three.start(number) for number in range(3)]
    assert [one.line() for one in running] == ["ready"] * 3
    running[0].ask("kv.put('mode', 'blue')")
    voters = "str(sum(not one.is_learner for one in kv.members()))"
    wait_for(lambda: running[0].ask(voters) == "3", "three voters")
    for number, one in enumerate(running):
        member_process_in(three.home(number)).send(signal.SIGKILL)
        one.kill()

    two = [three.start(number) for number in (1, 2)]

    assert [one.line() for one in two] == ["ready"] * 2
    assert [one.ask("kv.get('mode').text") for one in two] == ["blue"] * 2


def test_the_first_host_does_not_create_a_cluster_while_another_is_silent(three: Hosts) -> None:
    """It may have lost its data, and the silent host may have the cluster's."""
    second = three.start(1)
    wait_for(lambda: accepts_connections(three.addresses[1]), "second host")

    with pytest.raises(raftkv.MemberStartError, match=rf"waits for http://{three.addresses[2]}: connection refused"):
        raftkv.member(three.home(0), join=three.addresses, address=three.addresses[0], start_timeout=15)

    assert not (three.home(0) / "node").exists()
    assert second.process.poll() is None


def test_a_host_that_joins_a_cluster_of_another_name_is_refused(three: Hosts, tmp_path: Path) -> None:
    running = [three.start(number) for number in range(3)]
    assert [one.line() for one in running] == ["ready"] * 3
    others = f"127.0.0.5:{three.port},{three.addresses[0]}"

    with pytest.raises(raftkv.MemberStartError, match=r"is a member of another cluster .*, not of 'other'"):
        raftkv.member(tmp_path / "other", join=others, address=f"127.0.0.5:{three.port}", cluster="other")


def test_two_applications_on_the_same_hosts_have_clusters_of_their_own(
    three: Hosts, applications: Applications
) -> None:
    first = three.start(0, join=three.addresses[0])
    other = Hosts(three.home(0).parent, applications, cluster="other")
    second = other.start(0, join=other.addresses[0])
    assert [first.line(), second.line()] == ["ready"] * 2

    first.ask("kv.put('mode', 'blue')")

    assert second.ask("kv.get('mode')") == "None"


def test_a_port_in_use_is_named(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(raftkv.MemberStartError, match=f"cannot listen on http://{address}: Address already in use"):
            raftkv.member(tmp_path / "member", join=address)


def test_several_entries_that_lead_to_this_host_need_an_address(tmp_path: Path) -> None:
    with pytest.raises(raftkv.MemberStartError, match="all lead to this host; set address= to"):
        raftkv.member(tmp_path / "member", join="127.0.0.2,127.0.0.3")


def test_an_address_that_means_another_host_everywhere_is_refused(tmp_path: Path) -> None:
    with pytest.raises(raftkv.MemberStartError, match=r"address: other hosts cannot reach http://0\.0\.0\.0:"):
        raftkv.member(tmp_path / "member", join="127.0.0.2", address=f"0.0.0.0:{free_port()}", insecure=True)


def test_a_member_keeps_its_address_if_the_new_one_leads_nowhere(three: Hosts, applications: Applications) -> None:
    running = [three.start(number) for number in range(3)]
    assert [one.line() for one in running] == ["ready"] * 3
    wait_for(lambda: running[0].ask("sum(not one.is_learner for one in kv.members())") == "3", "third member")
    assert running[2].end() == 0
    hosts, address = ",".join(three.addresses), f"nowhere.invalid:{free_port()}"

    applications.start(HOST, three.home(2), hosts, address, "app")

    log = three.home(2) / "member.log"
    wait_for(lambda: "the cluster keeps the former address of this member" in log.read_text(), "refusal")
    assert running[0].ask("any('nowhere' in url for one in kv.members() for url in one.peer_urls)") == "False"


def test_a_host_outside_of_the_list_joins(three: Hosts, tmp_path: Path) -> None:
    running = [three.start(number) for number in range(3)]
    assert [one.line() for one in running] == ["ready"] * 3
    address = f"127.0.0.5:{three.port}"

    with raftkv.member(
        tmp_path / "fourth", join=[*three.addresses, address], address=address, cluster="app", linger=0
    ) as kv:
        kv.put("mode", "blue")
        assert len(kv.members()) == 4

    assert running[0].ask("kv.get('mode').text") == "blue"
    end_all([member_process_in(tmp_path / "fourth")], grace_s=10)


def test_a_store_on_one_host_grows_when_the_application_names_others(three: Hosts) -> None:
    with raftkv.member(three.home(0), cluster="app", linger=0) as kv:
        kv.put("mode", "blue")

    running = [three.start(number) for number in range(3)]

    assert [one.line() for one in running] == ["ready"] * 3
    assert [one.ask("kv.get('mode').text") for one in running] == ["blue"] * 3


def test_two_stores_that_were_separate_do_not_mix(three: Hosts) -> None:
    for number in (0, 1):
        with raftkv.member(three.home(number), cluster="app", linger=0) as kv:
            kv.put("host", str(number))
    first = three.start(0)

    with pytest.raises(
        raftkv.MemberStartError, match=r"have clusters of their own; to join the other one, .* move .* away"
    ):
        raftkv.member(three.home(1), join=three.addresses, address=three.addresses[1], cluster="app", start_timeout=15)

    assert first.process.poll() is None


def test_doctor_examines_members_without_a_port_for_clients(three: Hosts) -> None:
    running = [three.start(number) for number in range(3)]
    assert [one.line() for one in running] == ["ready"] * 3
    wait_for(lambda: running[0].ask("sum(not one.is_learner for one in kv.members())") == "3", "third member")
    command = [sys.executable, "-m", "raftkv", "--endpoints", f"unix://{three.home(0)}/kv.sock", "doctor", "--may-stop"]

    done = subprocess.run([*command, "app@127.0.0.3", "--wait", "30s"], capture_output=True, text=True)

    assert done.stdout == "app@127.0.0.3 may be stopped: app@127.0.0.2 and app@127.0.0.4 can continue without it\n"


def test_the_first_host_returns_to_its_cluster_after_it_has_lost_its_data(three: Hosts) -> None:
    running = [three.start(number) for number in range(3)]
    assert [one.line() for one in running] == ["ready"] * 3
    running[0].ask("kv.put('mode', 'blue')")
    wait_for(lambda: running[1].ask("sum(not one.is_learner for one in kv.members())") == "3", "third member")
    assert running[0].end() == 0
    shutil.rmtree(three.home(0))

    returned = three.start(0)

    assert returned.line() == "ready"
    assert returned.ask("kv.get('mode').text") == "blue"
    assert running[1].ask("len(kv.members())") == "3"


def test_hosts_with_certificates_are_one_cluster(three: Hosts, tmp_path: Path) -> None:
    names = [f"n{number}={address.partition(':')[0]}" for number, address in enumerate(three.addresses)]
    certificates = tmp_path / "certs"
    command = [sys.executable, "-m", "raftkv", "cert", "create", "--dir", str(certificates), *names]
    subprocess.run(command, check=True, capture_output=True)
    files = {"--peer-cert-file": "peer.pem", "--peer-key-file": "peer.key", "--peer-trusted-ca-file": "peer-ca.pem"}

    running = [
        three.start(number, *(f"{flag}={certificates}/n{number}/{name}" for flag, name in files.items()))
        for number in range(3)
    ]

    assert [one.line() for one in running] == ["ready"] * 3
    assert running[0].ask("{url[:8] for one in kv.members() for url in one.peer_urls}") == "{'https://'}"


def test_flags_that_the_function_sets_are_refused(tmp_path: Path) -> None:
    with pytest.raises(raftkv.MemberStartError, match="did not start: flags: --data-dir is not allowed"):
        raftkv.member(tmp_path / "member", flags="--data-dir=elsewhere")


def test_one_of_two_hosts_continues_with_a_tie_breaker(three: Hosts, tmp_path: Path) -> None:
    """Also when its application is started again, although only one member votes then."""
    url = f"http://127.0.0.1:{free_port()}"
    flag = f"--tie-breaker={url}"
    pair = ",".join(three.addresses[:2])
    with raftkv.member(tmp_path / "third", flags=[f"--listen-client-urls={url}"], linger=0):
        first, second = (three.start(number, flag, join=pair) for number in (0, 1))
        assert [first.line(), second.line()] == ["ready"] * 2
        log = three.home(0) / "member.log"
        wait_for(lambda: f"the tie-breaker record is at {url}" in log.read_text(), "tie-breaker")
        second.kill()
        member_process_in(three.home(1)).send(signal.SIGKILL)

        assert first.ask("kv.put('mode', 'blue', timeout=30).revision > 0") == "True"
        assert first.end() == 0
        again = three.start(0, flag, join=pair)

        assert again.line() == "ready"
        assert again.ask("kv.get('mode').text") == "blue"
        assert again.end() == 0


NEWCOMER = """
import sys, raftkv

directory, hosts, address, user = sys.argv[1:]
login = {"user": user, "password": "secret"} if user else {}
try:
    with raftkv.member(directory, join=hosts, address=address, cluster="app", linger=0, **login) as kv:
        print("ready", flush=True)
        sys.stdin.read()
except raftkv.MemberStartError as error:
    print(str(error).splitlines()[0], flush=True)
"""


def test_with_users_a_new_host_needs_root(three: Hosts, applications: Applications) -> None:
    first, second, third = three.addresses
    assert three.start(0, join=first).line() == "ready"
    endpoint = f"unix://{three.home(0)}/kv.sock"

    def command(words: str) -> None:
        subprocess.run([sys.executable, "-m", "raftkv", "--endpoints", endpoint, *words.split()], check=True)

    def join(number: int, user: str) -> str:
        address = three.addresses[number]
        return applications.start(NEWCOMER, three.home(number), f"{first},{address}", address, user).line()

    for words in ("user add root:secret", "user add app:secret", "user grant-role root root", "auth enable"):
        command(words)

    with raftkv.connect(endpoint, user="root", password="secret") as kv:
        for user in ("", "app"):
            assert f"raftkv member add app@127.0.0.3 --learner --peer-urls http://{second}" in join(1, user)
        assert len(kv.members()) == 1

        assert join(1, "root") == "ready"
        command(f"--user root:secret member add app@127.0.0.4 --learner --peer-urls http://{third}")
        assert join(2, "app") == "ready"
        wait_for(lambda: [one.is_learner for one in kv.members()] == [False] * 3)


def test_with_users_a_moved_member_publishes_its_address_without_root(three: Hosts, applications: Applications) -> None:
    hosts, endpoint = ",".join(three.addresses), f"unix://{three.home(0)}/kv.sock"
    running = [three.start(number) for number in range(3)]
    assert [one.line() for one in running] == ["ready"] * 3
    wait_for(lambda: running[0].ask("sum(not one.is_learner for one in kv.members())") == "3", "third member")
    assert running[2].end() == 0
    for words in ("user add root:secret", "user add app:secret", "user grant-role root root", "auth enable"):
        subprocess.run([sys.executable, "-m", "raftkv", "--endpoints", endpoint, *words.split()], check=True)
    address = f"127.0.0.4:{free_port()}"

    assert applications.start(NEWCOMER, three.home(2), hosts, address, "app").line() == "ready"

    with raftkv.connect(endpoint, user="root", password="secret") as kv:
        wait_for(lambda: (f"http://{address}",) in [one.peer_urls for one in kv.members()], "new address")
