"""The same command lines with etcdctl and raftkv on a real etcd: equal output, equal exit codes.

Ids differ between two servers and times between two calls. Both are replaced by words before the comparison. raftkv prints
what etcdctl 3.7 prints, and the etcdctl here is 3.4 or 3.5: later columns and fields are removed, and `test_printers.py`
has them. The lines of tables and the names in `txn -w json` depend on the version of etcdctl, and are converted.

`etcd_pair` has one empty etcd for each tool.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cli.conftest import Command, Etcd, Outcome, etcdctl, running_etcd

TXN = b"""mod("a") > "0"
val("a") != "q"
ver("a") < "100"
create("nothing") = "0"

put a "x y" --prev-kv
get c --prefix --keys-only
del b --prev-kv --prefix
get a1 z --limit 2

put a "q\\x41\\u00e9" --prev-kv
get a

"""
FAILING_TXN = TXN.replace(b'"0"\nval', b'"100000"\nval')

# A script in which each line changes what the next one reads: (arguments, stdin)
WRITES: list[tuple[list[str], bytes]] = [
    (["put", "a", "b"], b""),
    (["put", "a", "c", "--prev-kv"], b""),
    (["put", "a", "d", "--prev-kv", "-w", "json"], b""),
    (["put", "a", "e", "--prev-kv", "-w", "fields"], b""),
    (["--write-out=json", "put", "fresh", "e", "--prev-kv"], b""),
    (["put", "--", "dash", "-value"], b""),
    (["put", "dash2", "--", "-value"], b""),
    (["put", "--prev-kv=true", "a", "f"], b""),
    (["put", "--prev-kv=false", "a", "g"], b""),
    (["put", "empty", ""], b""),
    (["put", "from-stdin"], b"line\nline"),
    (["put", "from-stdin", "--prev-kv", "--hex"], b"\x00\xff"),
    (["put", "a", "--ignore-value"], b""),
    (["put", "a", "--ignore-value", "--prev-kv", "-w", "json"], b""),
    (["put", "a", "lease", "--lease=0"], b""),
    (["put", "<html>&\u2028é", "<value>&"], b""),
    (["put", "tab\tnewline\n\x01\x7f", "\u200b\U0001f600\U000e0001"], b""),
    (["put", "b1", "1"], b""),
    (["put", "b2", "2"], b""),
    (["put", "c", "3"], b""),
    (["txn"], TXN),
    (["put", "b", "again"], b""),
    (["txn", "-w", "json"], TXN),
    (["put", "b", "again"], b""),
    (["txn", "-w", "fields"], TXN),
    (["put", "b", "again"], b""),
    (["txn", "--hex"], TXN),
    (["txn", "-i"], FAILING_TXN),
    (["txn", "-i=true", "-w=json"], FAILING_TXN),
    (["txn"], b"\n\n\n"),
    (["txn"], b'\nput "quoted key\\n" "v"\nput "a" --ignore-value\nget a --rev=3 --order=DESCEND\n\n\n'),
    (["txn"], b"\nput k -- -v\nput --lease=0 k2 v\ndel k3 --from-key=false\n\n\n"),
    (["del", "b1"], b""),
    (["del", "nothing"], b""),
    (["del", "nothing", "-w", "json"], b""),
    (["del", "c", "--prev-kv"], b""),
    (["del", "k", "--prefix", "--prev-kv", "-w", "fields"], b""),
    (["del", "empty", "--prev-kv", "-w", "json"], b""),
    (["del", "dash", "dash2", "--range"], b""),
    (["del", "\xf0", "--from-key", "--prev-kv", "--hex"], b""),
    (["compaction", "3"], b""),
    (["compaction", "4", "--physical"], b""),
    (["compaction", "5", "-w", "json"], b""),
]

READS: list[list[str]] = [
    ["get", "a"],
    ["get", "a", "-w", "json"],
    ["get", "a", "-wjson"],
    ["-w=json", "get", "a"],
    ["get", "a", "--hex"],
    ["--hex", "get", "a"],
    ["get", "a", "--hex", "-w", "json"],
    ["get", "nothing"],
    ["get", "nothing", "-w", "json"],
    ["get", "nothing", "-w", "fields"],
    ["get", "", "--prefix"],
    ["get", "", "--prefix", "-w", "json"],
    ["get", "", "--prefix", "-w", "fields"],
    ["get", "", "--from-key", "--keys-only"],
    ["get", "", "--from-key", "--limit", "2", "-w", "json"],
    ["get", "", "--from-key", "--limit=2", "-w", "fields"],
    ["get", "a", "z"],
    ["get", "a", "c", "--keys-only", "-w", "json"],
    ["get", "a", "--prefix", "--order=DESCEND"],
    ["get", "", "--prefix", "--order", "descend", "--sort-by", "modify"],
    ["get", "", "--prefix", "--order", "ascend", "--sort-by", "VALUE", "--keys-only"],
    ["get", "", "--prefix", "--sort-by=version", "--keys-only"],
    ["get", "", "--prefix", "--sort-by=create", "--order="],
    ["get", "b", "--prefix=true", "--keys-only=false"],
    ["get", "a", "--print-value-only"],
    ["get", "a", "--print-value-only", "--keys-only"],
    ["get", "a", "--consistency=s"],
    ["get", "a", "--consistency", "l", "--rev", "20"],
    ["get", "--prefix", "f", "--command-timeout=10s", "--dial-timeout", "1s"],
    ["member", "list"],
    ["member", "list", "-w", "json"],
    ["member", "list", "-w", "table"],
    ["member", "list", "-w", "fields"],
    ["endpoint", "status"],
    ["endpoint", "status", "-w", "json"],
    ["endpoint", "status", "-w", "fields"],
    ["endpoint", "status", "--cluster"],
    ["endpoint", "--cluster", "status", "-w", "json"],
    ["endpoint", "hashkv"],
    ["endpoint", "hashkv", "--cluster"],
    ["endpoint", "hashkv", "-w", "json"],
    ["endpoint", "hashkv", "-w", "fields"],
    ["endpoint", "hashkv", "--rev", "20"],
    ["endpoint", "health", "-w", "json"],
    ["endpoint", "health", "-w", "table"],
    ["endpoint", "health", "-w", "fields"],
    ["endpoint", "health", "--cluster", "-w", "json"],
]

# Both refuse these with the same exit code and the same last line on stderr.
REFUSALS: list[tuple[list[str], bytes]] = [
    (["put"], b""),
    (["put", "a"], b""),
    (["put", "a", "b", "--ignore-value"], b""),
    (["put", "nothing", "--ignore-value"], b""),
    (["put", "a", "b", "--lease=123"], b""),
    (["put", "a", "b", "--lease=123", "--ignore-lease"], b""),
    (["put", "", "b"], b""),
    (["get"], b""),
    (["get", ""], b""),
    (["get", "a", "--prefix", "--from-key"], b""),
    (["get", "a", "b", "--prefix"], b""),
    (["get", "a", "b", "--from-key"], b""),
    (["get", "a", "--rev=99999"], b""),
    (["get", "a", "--rev=2"], b""),
    (["get", "a", "-w", "table"], b""),
    (["get", "a", "-w", "json", "--print-value-only"], b""),
    (["del"], b""),
    (["del", ""], b""),
    (["del", "a", "b", "--prefix"], b""),
    (["del", "a", "--prefix", "--from-key"], b""),
    (["compaction"], b""),
    (["compaction", "2"], b""),
    (["compaction", "99999"], b""),
    (["txn", "word"], b""),
    (["txn"], b"bad\n\n\n\n"),
    (["txn"], b'mod("a") > "x"\n\n\n\n'),
    (["txn"], b"\nput\n\n\n"),
    (["txn"], b"\nput a\n\n\n"),
    (["txn"], b"\nfoo a b\n\n\n"),
    (["txn"], b"\nput a 1\nput a 2\n\n\n"),
    (["txn", "-w", "table"], b"\n\n\n"),
    (["endpoint", "status", "-w", "protobuf"], b""),
    (["endpoint", "hashkv", "--rev", "99999"], b""),
]


LATER = re.compile(
    rb'^"(?:StorageVersion|DBSizeInUse|DBSizeQuota|DowngradeTargetVersion|DowngradeEnabled|HashRevision)" : .*\n'
    rb'|^"Revision" : 0\n'  # Left out by later versions.
    rb"|, , [0-9.]+ [kM]?B, [0-9]+%, 0 B, , false$"
    rb"|(?<=\d), 0$",
    re.MULTILINE,
)
"""What etcdctl 3.7 prints about an older etcd, and an older etcdctl does not, or the reverse."""
ASCII_LINES = str.maketrans("┌┬┐├┼┤└┴┘─│", "+++++++++-|")
TXN_NAMES = {
    b'"response_put"': b'"ResponsePut"',
    b'"response_range"': b'"ResponseRange"',
    b'"response_delete_range"': b'"ResponseDeleteRange"',
}


def normalised(outcome: Outcome, server: Etcd) -> bytes:
    """The output with ids, addresses, sizes and times replaced by words."""
    header = identifiers(server)
    text = outcome.out.decode(errors="surrogateescape").translate(ASCII_LINES).encode(errors="surrogateescape")
    for newer, older in TXN_NAMES.items():
        text = text.replace(newer, older)
    for name, number in header.items():
        for form in (b"%d", b"%16x", b"%x"):  # Some are padded to 16 digits.
            text = text.replace(form % number, name)
    text = text.replace(server.endpoint.encode(), b"ENDPOINT")
    text = LATER.sub(b"", text)
    text = re.sub(rb"\d+(\.\d+)?(\xc2\xb5s|ms|s)\b", b"TOOK", text)
    return re.sub(rb" +\|", b" |", re.sub(rb"\| +", b"| ", re.sub(rb"-+\+", b"-+", text)))


def identifiers(server: Etcd) -> dict[bytes, int]:
    if server not in _IDENTIFIERS:
        answer = json.loads(etcdctl("--endpoints", server.endpoint, "member", "list", "-w", "json").out)
        header = answer["header"]
        own = next(member for member in answer["members"] if member["ID"] == header["member_id"])  # They have no order.
        peer = int(own["peerURLs"][0].rpartition(":")[2])
        _IDENTIFIERS[server] = {
            b"CLUSTER": header["cluster_id"],
            b"MEMBER": header["member_id"],
            b"PEERPORT": peer,
        }
    return _IDENTIFIERS[server]


_IDENTIFIERS: dict[Etcd, dict[bytes, int]] = {}


@pytest.fixture(scope="session")
def written(tmp_path_factory: pytest.TempPathFactory, needs_etcd: None) -> Iterator[Etcd]:
    """A server with 25 revisions, the first 5 compacted, for reads by both tools. Nothing else writes to it."""
    with running_etcd(tmp_path_factory.mktemp("written")) as server:
        for key in ("a", "b1", "b2", "c", "fresh", *["a"] * 20):
            assert etcdctl("--endpoints", server.endpoint, "put", key, f"value of {key}").code == 0
        assert etcdctl("--endpoints", server.endpoint, "compaction", "5").code == 0
        yield server


@pytest.mark.long
def test_writes_print_the_same_as_with_etcdctl(etcd_pair: tuple[Etcd, Etcd], raftkv: Command) -> None:
    """Each tool has an empty server, so that revisions are equal, too."""
    theirs, ours = etcd_pair
    for arguments, stdin in WRITES:
        expected = etcdctl("--endpoints", theirs.endpoint, *arguments, stdin=stdin)
        found = raftkv("--endpoints", ours.endpoint, *arguments, stdin=stdin)
        assert (found.code, normalised(found, ours)) == (expected.code, normalised(expected, theirs)), arguments
        assert expected.code == 0, (arguments, expected)
    everything = ["get", "", "--prefix", "-w", "json"]
    expected = etcdctl("--endpoints", theirs.endpoint, *everything)
    found = raftkv("--endpoints", ours.endpoint, *everything)
    assert normalised(found, ours) == normalised(expected, theirs)


def test_reads_print_the_same_as_with_etcdctl(written: Etcd, raftkv: Command) -> None:
    for arguments in READS:
        expected = etcdctl("--endpoints", written.endpoint, *arguments)
        found = raftkv("--endpoints", written.endpoint, *arguments)
        assert (found.code, normalised(found, written)) == (expected.code, normalised(expected, written)), arguments
        assert expected.code == 0, (arguments, expected)


def test_refused_requests_print_the_same_as_with_etcdctl(written: Etcd, raftkv: Command) -> None:
    for arguments, stdin in REFUSALS:
        expected = etcdctl("--endpoints", written.endpoint, *arguments, stdin=stdin)
        found = raftkv("--endpoints", written.endpoint, *arguments, stdin=stdin)
        assert (found.code, found.out) == (expected.code, expected.out), (arguments, found, expected)
        assert expected.code != 0, arguments
        words = re.sub(rb" \(line \d+\)$", b"", found.err.splitlines()[-1])  # etcdctl does not print it.
        assert words == expected.err.splitlines()[-1], arguments


@pytest.mark.long
def test_an_unreachable_endpoint_prints_the_same_tables_as_with_etcdctl(
    written: Etcd, dead_endpoint: str, raftkv: Command
) -> None:
    """Texts on stderr differ on purpose, because raftkv gives the reason. Output and exit code are equal."""
    flags = ["--endpoints", f"{dead_endpoint},{written.endpoint}", "--dial-timeout=500ms"]
    commands = (
        ["endpoint", "status"],
        ["endpoint", "hashkv", "-w", "json"],
        ["get", "a"],
    )
    with ThreadPoolExecutor(len(commands)) as at_once:  # Most of them wait for their whole timeout.
        theirs = list(at_once.map(lambda arguments: etcdctl(*flags, "--command-timeout=3s", *arguments), commands))
    for arguments, expected in zip(commands, theirs, strict=True):
        found = raftkv(*flags, *arguments)
        assert (found.code, normalised(found, written)) == (expected.code, normalised(expected, written)), arguments


def test_get_says_on_stderr_that_its_limit_has_left_keys_out(etcd, raftkv):
    at = f"--endpoints={etcd.endpoint}"
    for key in ("limited/a", "limited/b"):
        raftkv(at, "put", key, "1")

    cut, whole = (raftkv(at, "get", "limited/", "--prefix", "--limit", limit) for limit in "12")

    raftkv(at, "del", "limited/", "--prefix")
    assert (cut.code, cut.out, whole.err) == (0, b"limited/a\n1\n", b"")
    assert b"more keys exist" in cut.err
