"""Exports, imports and their undo, with raftkv and with etcd.

An import with `--prune` also deletes the keys that its source lacks. Evictable keys are those that a full store may
delete. docs/glossary.md explains *namespace*. `call` runs a command at a server, once with raftkv and once with etcd.
"""

from __future__ import annotations

import json
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv import Client, connect
from raftkv.cli.exits import Exit
from raftkv.cli.keys.importing import connection_flags
from raftkv.cli.keys.stored import Stored
from raftkv.cli.options import Settings
from raftkv.client.operation import Operation
from raftkv.client.values import RangeResult
from raftkv.errors import DeadlineExceeded
from raftkv.errors import Outcome as RequestOutcome
from raftkv.pb.rpc_pb2 import RangeRequest
from tests.cli.conftest import LONG_TIMEOUT_S, Command, Outcome, etcdctl
from tests.server.process import servers_in

pytestmark = pytest.mark.long


def content(kv: Client) -> dict[bytes, bytes]:
    return {item.key: item.value for item in kv.range()}


def lines(**values: str) -> bytes:
    return "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in values.items()).encode()


def undo_of(done: Outcome) -> list[str]:
    return shlex.split((done.out + done.err).decode().rpartition("with: raftkv ")[2])


def started(*arguments, hangup=signal.SIG_DFL):
    """Start raftkv. Whether it ignores SIGHUP does not depend on how the tests were started."""
    earlier = signal.signal(signal.SIGHUP, hangup)
    try:
        command = [sys.executable, "-m", "raftkv", *arguments]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0)
    finally:
        signal.signal(signal.SIGHUP, earlier)


def test_text_bytes_and_ttls_survive_an_export_and_an_import(call: Command, kv: Client) -> None:
    kv.put_many({b"a/text": 'gr\u00fc\u00df\n"x"\r\u2028', b"a/\xff": b"\0\xfe", b"a/empty": b""})
    kv.put("a/ttl", "1", ttl=3600)
    before = content(kv)

    exported = call("export", "a/").out
    assert json.loads(call("import", "-", "-w", "json", stdin=exported).out)["unchanged"] == 4
    kv.delete(prefix="")
    call("import", "-", stdin=exported)

    assert "grüß".encode() in exported
    assert content(kv) == before
    assert (3400 < kv.time_to_live("a/ttl") <= 3600, kv.time_to_live("a/text")) == (True, None)


def test_each_imported_key_gets_its_own_ttl(call: Command, kv: Client) -> None:
    ttls = {f"k{number:03}": 1000 * (number % 7) for number in range(300)}
    file = "\n".join(json.dumps({"key": key, "value": "", "ttl": ttl or None}) for key, ttl in ttls.items())

    call("import", "-", stdin=file.encode())

    found = map(json.loads, call("export").out.splitlines())
    assert {one["key"]: round(one.get("ttl", 0), -3) for one in found} == ttls


def test_failed_jobs_keep_their_errors_in_an_import_of_several_transactions(call: Command, kv: Client) -> None:
    queue = kv.queue("mails", attempts=1)
    for number in range(3):
        queue.put("x" * 600_000, id=f"job{number}")
        with queue.get(timeout=LONG_TIMEOUT_S):
            raise ConnectionError
    before, exported = call("queue", "list", "mails").out, call("export").out
    kv.delete(prefix="")

    assert b"transactions" in call("import", "-", stdin=exported).out

    assert before.count(b"ConnectionError") == 3
    assert call("queue", "list", "mails").out == before


def test_reading_continues_at_its_revision_after_a_page_was_too_long(kv: Client) -> None:
    def begin(operation: Operation[RangeResult], timeout: float) -> Callable[[], RangeResult]:
        def too_slow() -> RangeResult:
            kv.put("k099", "later")
            raise DeadlineExceeded("the page has large values", outcome=RequestOutcome.NOT_APPLIED)

        is_long = RangeRequest.FromString(operation.request).limit > 16
        return too_slow if is_long else kv._sender.runner.begin(operation, timeout)

    kv.put_many({f"k{number:03}": "" for number in range(100)})
    before = list(kv.range())
    slow: Any = SimpleNamespace(_sender=SimpleNamespace(runner=SimpleNamespace(begin=begin), timeout=LONG_TIMEOUT_S))

    assert list(Stored(slow).keys(b"k", b"l", 0)) == before


def test_keys_of_renewed_leases_are_counted_and_neither_exported_nor_pruned(call: Command, kv: Client) -> None:
    kv.put("a/plain", "1")
    with kv.lock("a/lock", ttl=600), kv.register("a/web", "up", ttl=60):
        exported = call("export", "-w", "json")
        pruned = call("import", "-", "--prefix", "a/", "--prune", stdin=exported.out)

        assert exported.out == b'{"key": "a/plain", "value": "1"}\n'
        assert json.loads(exported.err)["renewed"] == 2
        assert (pruned.out, kv.count()) == (b"0 created, 0 changed, 0 deleted, 1 unchanged, 2 left out\n", 3)


def test_an_export_reads_one_revision_and_a_failed_one_cannot_be_imported(call: Command, kv: Client) -> None:
    revision = kv.put("a", "old").revision
    latest = kv.put("a", "new").revision
    assert call("export", "--rev", str(revision)).out == lines(a="old")
    kv.compact(latest)

    failed = call("export", "--rev", str(revision))
    refused = call("import", "-", stdin=lines(b="1") + failed.out)

    assert (failed.code, refused.code, kv.count()) == (1, 3, 1)
    assert b"line 2: the export that wrote this file has failed" in refused.err


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_export_that_a_signal_ends_says_so_in_its_last_line(kv: Client, endpoint: str, number: int) -> None:
    kv.put_many({f"k{at}": "v" * 20_000 for at in range(100)})
    command = "--endpoints", endpoint, "export"

    with started(*command) as export:
        assert export.stdout is not None
        export.stdout.readline()  # The rest does not fit into the pipe.
        export.send_signal(number)
        out, err = export.communicate(timeout=LONG_TIMEOUT_S)

    assert out.endswith(b'{"incomplete_export": "interrupted"}\n')
    assert (export.returncode, err) == (Exit.INTERRUPTED, b"Error: interrupted; the export is incomplete\n")


def test_an_export_under_nohup_goes_on_after_a_hangup(kv, endpoint):
    kv.put_many({f"k{at}": "v" * 20_000 for at in range(20)})

    with started("--endpoints", endpoint, "export", hangup=signal.SIG_IGN) as export:
        first = export.stdout.read(1)
        export.send_signal(signal.SIGHUP)
        out, _ = export.communicate(timeout=LONG_TIMEOUT_S)

    assert (export.returncode, len([json.loads(line) for line in (first + out).splitlines()])) == (0, 20)


def test_an_export_that_is_killed_cannot_be_imported(call, kv, endpoint):
    kv.put_many({f"p/{at:05}": "v" * 32 for at in range(3000)})  # Each block of a pipe has 64 whole lines.

    with started("--endpoints", endpoint, "export") as export:
        out = export.stdout.read(1)
        export.kill()
        out += export.stdout.read()
    refused = call("import", "-", "--prefix", "p/", "--prune", stdin=out)

    assert (refused.code, b"cut off" in refused.err, kv.count()) == (Exit.INVALID_INPUT, True, 3000)


def test_an_export_that_fills_the_disk_after_a_whole_line_cannot_be_imported(call, kv, endpoint, tmp_path):
    kv.put_many({f"p/{at:05}": "v" * 32 for at in range(300)})
    script = f'ulimit -f 10; exec "$0" -B -m raftkv --endpoints {endpoint} export > {tmp_path}/a.jsonl'

    export = subprocess.run(["bash", "-c", script, sys.executable], capture_output=True, timeout=LONG_TIMEOUT_S)
    refused = call("import", f"{tmp_path}/a.jsonl", "--prefix", "p/", "--prune")

    assert (export.returncode, refused.code, kv.count()) == (1, Exit.INVALID_INPUT, 300)


@pytest.mark.parametrize(("strip", "prefix"), [("prod", "stage"), ("prod/", "stage"), ("prod", "stage/")])
def test_both_prefixes_get_a_slash(call, kv, strip, prefix):
    kv.put_many({"prod/db": "new", "stage/db": "old"})

    call("import", "-", "--strip-prefix", strip, "--prefix", prefix, "--prune", stdin=call("export", "prod").out)

    assert content(kv) == {b"prod/db": b"new", b"stage/db": b"new"}


def test_hidden_files_count_as_left_out_and_alone_prune_nothing(call, kv, tmp_path):
    kv.put("p/a", "1")
    (tmp_path / ".env").write_text("A=1")
    assert b"would delete all" in call("import", str(tmp_path), "--prefix", "p", "--prune").err
    (tmp_path / "a").write_text("1")

    assert call("import", str(tmp_path), "--prefix", "p", "--prune").out.endswith(b"1 unchanged, 1 left out\n")


def test_the_undo_has_the_connection_settings_of_the_environment(raftkv, kv, endpoint, monkeypatch):
    variables = {"RAFTKV_ENDPOINTS": endpoint, "ETCDCTL_DIAL_TIMEOUT": "20500ms"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    undo = undo_of(raftkv("import", "-", stdin=lines(a="1")))
    assert undo[:7] == ["--endpoints", endpoint, "--command-timeout", "60s", "--dial-timeout", "20.5s", "revert"]
    monkeypatch.setenv("RAFTKV_ENDPOINTS", "not an address")

    assert (raftkv(*undo).code, kv.count()) == (0, 0)


def test_the_undo_overrides_a_variable_as_its_import_did(call, raftkv, kv, monkeypatch):
    kv.put("shop/a", "1")
    monkeypatch.setenv("RAFTKV_NAMESPACE", "shop/")
    done = call("--namespace", "", "import", "-", stdin=lines(a="1"))

    raftkv(*undo_of(done))

    assert content(kv) == {b"shop/a": b"1"}


def test_the_undo_names_default_endpoints_and_whole_paths_but_no_secret(tmp_path, monkeypatch):
    monkeypatch.setattr("os.environ", {})
    monkeypatch.chdir(tmp_path)
    secrets = {"user": "ann:secret", "password": "secret", "auth_jwt_token": "secret"}

    flags = connection_flags(Settings(cacert="ca.pem", insecure_transport=False, write_out="json", **secrets))

    assert (
        " ".join(flags)
        == f"--endpoints 127.0.0.1:2379 --cacert {tmp_path}/ca.pem --insecure-transport=false --user ann"
    )


def test_the_key_of_a_folder_in_consul_moves_with_its_keys(call: Command, kv: Client) -> None:
    file = b'[{"key": "app/", "flags": 0, "value": ""}, {"key": "app/a", "flags": 0, "value": "MQ=="}]'
    arguments = "import", "-", "--strip-prefix", "app/", "--prefix", "new/"

    call(*arguments, stdin=file)

    assert content(kv) == {b"new/": b"", b"new/a": b"1"}
    assert b"2 unchanged" in call(*arguments, stdin=file).out


def test_a_small_import_is_one_revision_and_its_last_line_undoes_it(call: Command, kv: Client, raftkv: Command) -> None:
    kv.put_many({"app/same": "1", "app/mode": "blue", "apple": "1"})
    revision = kv.put("app/old", "1", ttl=3600).revision
    before, file = content(kv), b"same: 1\nmode: green\ndb: {port: 010}\n"

    dry = call("import", "-", "--prefix", "app", "--prune", "--dry-run", stdin=file)
    done = call("import", "-", "--prefix", "app", "--prune", stdin=file)

    assert dry.out.decode().splitlines() == [
        *("+ app/db/port = 010", "~ app/mode = green (was blue)", "- app/old = 1"),
        "dry run: 1 created, 1 changed, 1 deleted, 1 unchanged",
    ]
    assert content(kv) == {b"app/same": b"1", b"app/mode": b"green", b"app/db/port": b"010", b"apple": b"1"}
    assert [item.name for item in kv.range() if item.mod_revision == revision + 1] == ["app/db/port", "app/mode"]
    assert raftkv(*undo_of(done)).code == 0
    assert (content(kv), kv.time_to_live("app/old") > 0) == (before, True)


def test_the_undo_of_a_large_import_keeps_later_changes(call: Command, kv: Client, raftkv: Command) -> None:
    kv.put_many({f"-k{number}": "old" for number in range(0, 1000, 2)})
    before = content(kv)

    done = call("import", "-", stdin=lines(**{f"-k{number}": "new" for number in range(1000)}))
    assert done.out.startswith(b"500 created, 500 changed, 0 deleted, 0 unchanged, in 8 transactions")
    kv.put_many({"-k1": "later", "-k2": "later", "-kx": "later"})

    assert b"2 left out" in raftkv(*undo_of(done)).out
    assert content(kv) == before | dict.fromkeys([b"-k1", b"-k2", b"-kx"], b"later")


def test_a_dry_run_lists_its_differences_as_json(call: Command, kv: Client) -> None:
    kv.put("a", b"\xff")

    answer = json.loads(call("import", "-", "--dry-run", "-w", "json", stdin=lines(a="1", b="")).out)

    assert answer["differences"] == [{"key": "a", "value": "1", "old_base64": "/w=="}, {"key": "b", "value": ""}]
    assert content(kv) == {b"a": b"\xff"}


def test_the_json_of_etcdctl_is_copied_to_another_prefix_without_leased_keys(
    call: Command, kv: Client, endpoint: str, needs_etcd: None
) -> None:
    kv.put_many({"a/x": b"\xff", "a/empty": ""})
    kv.put("a/ttl", "1", ttl=600)
    file = etcdctl("--endpoints", endpoint, "get", "--prefix", "a/", "-w", "json").out

    assert b"1 left out" in call("import", "-", "--strip-prefix", "a/", "--prefix", "b:", stdin=file).out
    assert {item.key: item.value for item in kv.range(prefix="b")} == {b"b:x": b"\xff", b"b:empty": b""}


@pytest.mark.parametrize(
    ("file", "flags", "error"),
    [
        (lines(**{f"k{n}": "" for n in range(300)}) + b"oops\n", "", "line 301: invalid JSON"),
        (lines(a="1", b="1") + lines(a="2"), "", "line 3: the key a already has another value in line 1"),
        (b'{"a/b": 1,\n"a": {"b": 2}}', "", "the key a/b already has another value"),
        (b'"a/b" = 1\n[a]\nb = 2', "--format toml", "the key a/b already has another value"),
        (lines(a="1", **{"": "1"}), "", "line 2: a key is empty"),
        (lines(a="1", z="x" * 1_600_000), "", "line 2: z has 1,600,001 bytes"),
        (lines(a="1", z="x" * 5_000_000), "", "line 2: z has 5,000,001 bytes"),
        (lines(a="1"), "--prune", "--prune needs a --prefix"),
        (b"# nothing\n", "--format env --prune --prefix p/", "--prune would delete all"),
        (lines(**{"p/a": "1", "q/a": "1"}), "--prune --prefix p/", "line 2: q/a does not begin with p/"),
        (lines(a="1"), "--strip-prefix p/", "line 1: a does not begin with p/"),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)
def test_a_bad_import_writes_nothing(call: Command, kv: Client, file: bytes, flags: str, error: str) -> None:
    kv.put("p/kept", "1")

    refused = call("import", "-", *flags.split(), stdin=file)

    assert (refused.code != 0, refused.err.count(b"\n"), content(kv)) == (True, 1, {b"p/kept": b"1"})
    assert error in refused.err.decode()


def test_an_import_that_fails_halfway_says_what_it_wrote_and_can_be_undone(raftkv, tmp_path, monkeypatch):
    with servers_in(tmp_path) as servers:
        endpoint = servers.start("--max-txn-ops", "50").ready().endpoint
        setup = ["role add r", "role grant-permission r read k --prefix", "role grant-permission r write k k0500"]
        for line in [*setup, "user add ann:pw", "user grant-role ann r", "user add root:pw", "auth enable"]:
            assert raftkv("--endpoints", endpoint, *line.split()).code == 0
        file = lines(**{f"k{number:04}": "1" for number in range(600)})

        failed = raftkv("--endpoints", endpoint, "--user", "ann:pw", "import", "-", stdin=file)

        with connect(endpoint, user="root", password="pw") as kv:
            assert f"written: {kv.count()} of 600 changes;" in failed.err.decode()
            assert (failed.code, kv.count() > 0, b"pw" in failed.err) == (1, True, False)
            assert b"repeat" not in failed.err
            monkeypatch.setenv("RAFTKV_USER", "ann:pw")
            assert b"once for each prefix" in raftkv(*undo_of(failed)[:-2], "", "1").err
            assert raftkv(*undo_of(failed)).code == 0
            assert kv.count() == 0


def test_raftkv_exports_short_ttls_and_keeps_keys_evictable(raftkv: Command, tmp_path: Path) -> None:
    with servers_in(tmp_path) as servers:
        at = "--endpoints", servers.start().ready().endpoint
        raftkv(*at, "put", "a", "1", "--ttl", "1m")
        raftkv(*at, "import", "-", stdin=b'{"key": "b", "value": "1", "ttl": 60, "evictable": true}')

        found = [json.loads(line) for line in raftkv(*at, "export").out.splitlines()]

    assert [(0 < one["ttl"] <= 60, one.get("evictable")) for one in found] == [(True, None), (True, True)]
