"""Every command that connects to servers, run once over TLS.

A drill (`raftkv drill`) injects faults into a running cluster. The flight record is a node's own list of elections and
failures. The fixture `site` has servers with and without TLS, of raftkv or of etcd, and the certificates for them.
"""

from __future__ import annotations

from pathlib import Path

import pytest

import raftkv
from tests.support import WAIT_S
from tests.tls.command import command, interrupted
from tests.tls.conftest import Site

pytestmark = pytest.mark.long

ANSWERED = [
    ("put a b", "OK"),
    ("get a", ""),
    ("del nothing", "0"),
    ("compaction 1", "compacted revision 1"),
    ("lease grant 100", "granted with TTL(100s)"),
    ("lease list", "found"),
    ("lease timetolive 1", "already expired"),
    ("lock l true", ""),
    ("endpoint status", "https://127.0.0.1"),
    ("endpoint status --cluster", "https://127.0.0.1"),
    ("endpoint health --cluster", "is healthy"),
    ("endpoint hashkv --cluster", "https://127.0.0.1"),
    ("member list", "https://127.0.0.1"),
    ("defrag --cluster", "Finished defragmenting"),
    ("alarm list", ""),
    ("alarm disarm", ""),
]


@pytest.mark.rotated
@pytest.mark.parametrize(("words", "told"), ANSWERED, ids=[words for words, _ in ANSWERED])
def test_a_command_works_over_tls(site: Site, words: str, told: str) -> None:
    done = command("--endpoints", site.secure, *site.flags, *words.split())

    assert (done.returncode, done.stderr) == (0, "")
    assert told in done.stdout


def test_check_perf_works_over_tls(site: Site) -> None:
    words = ["check", "perf", "--duration", "500ms", "--auto-defrag"]

    told = command("--endpoints", site.secure, *site.flags, *words).stdout

    assert f'Defragmented "{site.secure}"' in told
    assert told.splitlines()[-1] in ("PASS", "FAIL")
    assert "ERROR" not in told


def test_txn_from_stdin_works_over_tls(site: Site) -> None:
    done = command("--endpoints", site.secure, *site.flags, "txn", stdin="\nput t 1\n\n\n")

    assert "SUCCESS" in done.stdout, done.stderr


REFUSED = [
    ("member replace nobody", "is not a member"),
    ("move-leader --to nobody", "is not a member"),
    ("member promote 1", "member not found"),
    ("member remove 1", "member not found"),
    ("member update 1 --peer-urls=http://127.0.0.1:1", "member not found"),
    ("lease revoke 1", "requested lease not found"),
    ("lease keep-alive --once 1", "requested lease not found"),
]


@pytest.mark.rotated
@pytest.mark.parametrize(("words", "told"), REFUSED, ids=[words for words, _ in REFUSED])
def test_unsupported_commands_print_the_servers_reason_over_tls(site: Site, words: str, told: str) -> None:
    done = command("--endpoints", site.secure, *site.flags, *words.split())

    assert told in done.stderr


def test_snapshot_save_works_over_tls(site: Site, tmp_path: Path) -> None:
    done = command("--endpoints", site.secure, *site.flags, "snapshot", "save", str(tmp_path / "file"))

    assert done.returncode == 0, done.stderr
    assert (tmp_path / "file").stat().st_size


def test_watch_works_over_tls(site: Site) -> None:
    with raftkv.connect(site.secure, timeout=WAIT_S, **site.credentials) as kv:
        revision = kv.put("w", "seen").revision

    told = interrupted("--endpoints", site.secure, *site.flags, "watch", "w", f"--rev={revision}", lines=3)

    assert told == "PUT\nw\nseen\n"


def test_elect_works_over_tls(site: Site) -> None:
    assert interrupted("--endpoints", site.secure, *site.flags, "elect", "e", "me", lines=2).endswith("\nme\n")


@pytest.mark.parametrize("is_destination_secure", [False, True])
def test_make_mirror_uses_separate_certificates_for_the_destination(site: Site, is_destination_secure: bool) -> None:
    prefix = f"mirror/{is_destination_secure}/"
    if is_destination_secure:
        there = [word.replace("--", "--dest-") for word in site.flags]
        source, destination, words = site.plain, site.secure, ["make-mirror", *there]
    else:
        source, destination, words = site.secure, site.plain, [*site.flags, "make-mirror"]
    with (
        raftkv.connect(source, timeout=WAIT_S, **site.credentials) as here,
        raftkv.connect(destination, timeout=WAIT_S, **site.credentials) as copy,
        copy.watch(prefix=prefix) as events,
    ):
        here.put(prefix, "v")

        interrupted(
            *("--endpoints", source, *words, "--prefix", prefix, destination),
            meanwhile=lambda: events.next(timeout=WAIT_S),
            lines=0,
        )


@pytest.mark.parametrize("prefix", ["RAFTKV_", "ETCDCTL_"])
def test_commands_read_certificates_from_the_environment(site: Site, prefix: str) -> None:
    files = {"CACERT": site.ca, "CERT": site.client.cert, "KEY": site.client.key, "ENDPOINTS": site.secure}

    done = command("get", "nothing", **{prefix + name: str(value) for name, value in files.items()})

    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize(
    ("words", "told"),
    [
        ("why", {"etcd": "it keeps no flight record", "raftkv": "n1 leads term 1"}),
        ("drill", {"etcd": "is not a raftkv node", "raftkv": "this cluster has 1 voting node"}),
    ],
    ids=["why", "drill"],
)
def test_commands_that_need_raftkv_recognize_etcd_over_tls(site: Site, words: str, told: dict[str, str]) -> None:
    done = command("--endpoints", site.secure, *site.flags, words)

    assert told[site.system] in done.stdout + done.stderr
    assert "Traceback" not in done.stderr


def test_the_help_shows_an_example_with_tls() -> None:
    assert "https://10.0.0.1:2379 --cacert ca.crt" in command("--help").stdout
