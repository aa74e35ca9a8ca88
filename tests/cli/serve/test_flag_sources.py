"""The same flags on the command line, in environment variables and in files."""

from __future__ import annotations

import codecs
from pathlib import Path

import click
import pytest

from raftkv.cli.serve.command import serve
from raftkv.cli.serve.etcd_flags import Given
from raftkv.cli.serve.flag_sources import CONFIG_FILE, ETCD_TLS_KEYS, NUMERIC_TYPES, SECTIONS, from_file, gather
from raftkv.errors import ConfigError

OPTIONS = {
    name: option
    for option in serve.get_params(click.Context(serve))
    if isinstance(option, click.Option)
    for name in option.opts
}

FILE = """\
# This is the configuration file for the etcd server.
name: 'n1'
data-dir: /var/lib/etcd
listen-client-urls: http://localhost:2379

discovery:
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
corrupt-check-time: 60000000000
client-transport-security:
  cert-file: node.pem
  key-file: node.key
  client-cert-auth: true
peer-transport-security:
  trusted-ca-file: peers.pem
proxy: off
"""
FLAGS = [
    ("--name", "n1"),
    ("--data-dir", "/var/lib/etcd"),
    ("--listen-client-urls", "http://localhost:2379"),
    ("--cipher-suites", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"),
    ("--corrupt-check-time", "60000000000ns"),
    ("--cert-file", "node.pem"),
    ("--key-file", "node.key"),
    ("--client-cert-auth", "true"),
    ("--peer-trusted-ca-file", "peers.pem"),
    ("--proxy", "off"),
]
SAVED = {
    "as it is": FILE.encode(),
    "a byte-order mark": codecs.BOM_UTF8 + FILE.encode(),
    "CR LF": FILE.replace("\n", "\r\n").encode(),
    "no newline at the end": FILE.rstrip("\n").encode(),
    "CR": FILE.replace("\n", "\r").encode(),
    "tabs before values": FILE.replace(": ", ":\t").encode(),
    "tabs and spaces behind values": FILE.replace("\n", " \t\n").encode(),
    "empty lines": FILE.replace("\n", "\n\n").encode(),
}


def read(path: Path, data: bytes) -> tuple[list[Given], list[str]]:
    path.write_bytes(data)
    return from_file(Given(CONFIG_FILE, str(path)), OPTIONS)


def flags(*arguments: str, **variables: str) -> list[tuple[str, str]]:
    return [(one.name, one.value) for one in gather(arguments, OPTIONS, variables).given]


# The command line


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--name n1", [("--name", "n1")]),
        ("-name n1", [("--name", "n1")]),
        ("-name=n1", [("--name", "n1")]),
        ("--name=a=b", [("--name", "a=b")]),
        ("--snapshot-count -1", [("--snapshot-count", "-1")]),
        ("--auto-tls --name n1", [("--auto-tls", "true"), ("--name", "n1")]),
        ("-auto-tls=false", [("--auto-tls", "false")]),
        ("--pre-vote --name n1", [("--pre-vote", "true"), ("--name", "n1")]),
        # From a compose file
        (
            "-advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd",
            [
                ("--advertise-client-urls", "http://127.0.0.1:2379"),
                ("--listen-client-urls", "http://0.0.0.0:2379"),
                ("--data-dir", "/etcd"),
            ],
        ),
    ],
)
def test_a_flag_may_have_one_or_two_dashes_and_an_equals_sign(line: str, expected: list[tuple[str, str]]) -> None:
    assert flags(*line.split()) == expected


def test_unknown_arguments_are_left_to_the_parser() -> None:
    assert gather(["--bogus", "x", "--name"], OPTIONS, {}).others == ["--bogus", "x", "--name"]
    assert gather(["-help"], OPTIONS, {"ETCD_CONFIG_FILE": "missing"}).others == ["--help"]


# Variables


def test_flags_override_raftkvs_variables_which_override_etcds() -> None:
    variables = {"ETCD_NAME": "c", "RAFTKV_NAME": "b", "ETCD_MAX_TXN_OPS": "3", "ETCD_DATA_DIR": " d\r"}

    assert sorted(flags("--max-txn-ops=4", **variables)) == [
        ("--data-dir", "d"),
        ("--max-txn-ops", "4"),
        ("--name", "b"),
    ]


def test_quotes_and_byte_order_marks_in_environment_variables_are_removed() -> None:
    """Container tools pass `NAME="n1"` with its quotes, and the first line of a file with its byte-order mark."""
    variables = {"\ufeffETCD_NAME": '"n1"', "ETCD_DATA_DIR": "'my data'\r", "ETCD_INITIAL_CLUSTER_TOKEN": 'a"b"'}

    assert sorted(flags(**variables)) == [
        ("--data-dir", "my data"),
        ("--initial-cluster-token", 'a"b"'),
        ("--name", "n1"),
    ]


@pytest.mark.parametrize("text", ["a b # hall 2", "a b\t#hall", "a b #", '"a b" # "hall"', "a b# after quotes"])
def test_a_comment_after_a_variable_is_no_part_of_its_value(text: str) -> None:
    assert flags(RAFTKV_ZONE=text) == [("--zone", "a b")]


@pytest.mark.parametrize(("text", "value"), [("rack #2", "rack #2"), ("a#b", "a#b"), ('"a # b"', "a # b")])
def test_a_number_sign_that_begins_no_comment_stays_in_a_variable(text: str, value: str) -> None:
    assert flags(RAFTKV_ZONE=text) == [("--zone", value)]


def test_a_data_directory_with_a_comment_in_its_name_stays_in_use(tmp_path) -> None:
    (tmp_path / "member # ssd").mkdir()

    assert flags(RAFTKV_DATA_DIR=f"{tmp_path}/member # ssd") == [("--data-dir", f"{tmp_path}/member # ssd")]


def test_an_unknown_environment_variable_is_reported_with_a_similar_name() -> None:
    variables = {"ETCD_LISTEN_CLIENT_URL": "x", "RAFTKV_INITIAL_CLUSTERS": "x", "ETCD_ZZZ": "x"}

    assert gather([], OPTIONS, variables).notes == [
        "$RAFTKV_INITIAL_CLUSTERS is unknown, and has no effect; did you mean $RAFTKV_INITIAL_CLUSTER?",
        "$ETCD_LISTEN_CLIENT_URL is unknown, and has no effect; did you mean $ETCD_LISTEN_CLIENT_URLS?",
        "$ETCD_ZZZ is unknown, and has no effect",
    ]


def test_the_variable_etcd_version_does_not_print_the_version() -> None:
    words = gather([], OPTIONS, {"ETCD_VERSION": "v3.5.1"})

    assert (words.given, words.notes) == ([], ["$ETCD_VERSION is unknown, and has no effect"])


def test_environment_variables_of_other_programs_are_ignored() -> None:
    """Kubernetes sets variables for services, which may be named etcd, and `raftkv get` has variables of its own."""
    variables = {
        "ETCD_SERVICE_HOST": "10.0.0.1",
        "ETCD_PORT": "tcp://10.0.0.1:2379",
        "ETCD_PORT_2379_TCP_ADDR": "10.0.0.1",
        "RAFTKV_CLIENT_SERVICE_PORT_HTTP": "1",
        "RAFTKV_ENDPOINTS": "a:1",
        "ETCDCTL_API": "3",
    }

    assert gather([], OPTIONS, variables).notes == []


# Files


@pytest.mark.long
@pytest.mark.parametrize("saved", SAVED)
def test_a_configuration_file_is_read_alike_however_it_was_saved(tmp_path: Path, saved: str) -> None:
    given, notes = read(tmp_path / "etcd.yml", SAVED[saved])

    assert ([(one.name, one.value) for one in given], notes) == (FLAGS, [])


NUMERIC = sorted(name[2:] for name, option in OPTIONS.items() if option.type.name in NUMERIC_TYPES)


@pytest.mark.long
@pytest.mark.parametrize("name", NUMERIC)
def test_a_number_in_a_configuration_file_may_have_an_exponent(tmp_path: Path, name: str) -> None:
    """Helm writes large numbers in this way. A fraction is kept, and refused later."""
    texts = ("1000000", "1e+06", "1000000.0", "1.0e+06", "1.5")
    values = [read(tmp_path / "etcd.yml", f"{name}: {text}".encode())[0][0].value for text in texts]

    assert len(set(values[:4])) == 1
    assert values[4] == "1.5"


def test_text_that_looks_like_a_number_in_a_configuration_file_stays_text(tmp_path: Path) -> None:
    (given,), _ = read(tmp_path / "etcd.yml", b"initial-cluster-token: 1.0e+3")

    assert given.value == "1.0e+3"


@pytest.mark.long
def test_an_error_in_a_configuration_file_has_its_line(tmp_path: Path) -> None:
    (given, *_), _ = read(tmp_path / "etcd.yml", FILE.encode())

    assert given.where == f"{tmp_path}/etcd.yml, line 2"


def test_flags_and_variables_beside_a_configuration_file_are_reported_as_ignored(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_text("name: n1\nnaem: n2\n")

    words = gather(["--max-txn-ops=4"], OPTIONS, {"ETCD_CONFIG_FILE": str(path), "ETCD_DATA_DIR": "d"})

    assert [(one.name, one.value) for one in words.given] == [("--name", "n1")]
    assert words.notes == [
        f"{path}, line 2: naem is unknown, and has no effect; did you mean name?",
        f"{path} replaces all other flags and variables, as in etcd; ignored: --max-txn-ops, $ETCD_DATA_DIR",
    ]


@pytest.mark.long
@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b"name: n1\nname: n2\n", ", line 2: name: is already set in line 1"),
        (b"name: n1\n- x\n", ", line 2: "),
        (b"name: {a: b}\n", ", line 1: name: is a section; allowed: a value, or a list of values"),
        (b"just words\n", ", line 1: expected lines such as name: n1"),
        (b"name: [n1\n", ", line 2: "),
        (b" \n", ": is empty; expected lines such as name: n1"),
        (b"name: caf\xe9\n", ": is not UTF-8 text; save it as UTF-8"),
        (FILE.encode("utf-16"), "redirects as UTF-16"),
        (FILE.encode("utf-16-le"), "redirects as UTF-16"),
        (b"peer-transport-security:\n\tauto-tls: true\n", "line 2: invalid YAML: indent with spaces, not tabs"),
        ("name: n1\N{NO-BREAK SPACE}\n".encode(), "line 1: replace the no-break space"),
        (b"name: \x07\n", "line 1: invalid YAML: "),
    ],
)
def test_a_malformed_configuration_file_is_refused_with_the_line(tmp_path: Path, data: bytes, expected: str) -> None:
    with pytest.raises(ConfigError) as raised:
        read(tmp_path / "etcd.yml", data)

    assert f"{tmp_path}/etcd.yml" in str(raised.value)
    assert expected in str(raised.value)
    assert "\n" not in str(raised.value)


@pytest.mark.long
def test_a_missing_configuration_file_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"^--config-file: gone.yml: No such file or directory$"):
        gather([CONFIG_FILE, "gone.yml"], OPTIONS, {})


@pytest.mark.parametrize("section", SECTIONS)
def test_a_misspelt_key_for_tls_is_an_error(tmp_path: Path, section: str) -> None:
    with pytest.raises(ConfigError, match=f"line 2: trusted-ca is unknown in {section}; did you mean trusted-ca-file"):
        read(tmp_path / "etcd.yml", f"{section}:\n  trusted-ca: ca.pem\n".encode())


@pytest.mark.parametrize("section", SECTIONS)
@pytest.mark.parametrize("key", [*ETCD_TLS_KEYS, "Cert-File", "peer-client-cert-auth"])
def test_no_tls_key_of_any_etcd_is_unknown(tmp_path: Path, section: str, key: str) -> None:
    if (section, key) == ("client-transport-security", "allowed-cn"):
        with pytest.raises(ConfigError, match="is not supported"):
            read(tmp_path / "etcd.yml", f"{section}:\n  {key}: a\n".encode())
        return

    given, notes = read(tmp_path / "etcd.yml", f"{section}:\n  {key}: false\n".encode())

    assert len(given) + len(notes) == 1
    assert "unknown" not in "".join(notes)


@pytest.mark.parametrize(("newer", "trusted"), [("", "old.pem"), ("new.pem", "new.pem")])
def test_ca_file_of_an_old_etcd_counts_unless_there_is_a_trusted_ca_file(tmp_path, newer, trusted):
    text = f"client-transport-security:\n  ca-file: old.pem\n  trusted-ca-file: {newer}\n"

    given, _ = read(tmp_path / "etcd.yml", text.encode())

    assert [(one.name, one.value) for one in given] == [("--trusted-ca-file", trusted)]


def test_the_section_for_sockets_sets_their_flags(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yaml"
    path.write_text("socket-options:\n  reuse-port: false\n  reuse-address: true\n")

    given, notes = from_file(Given(CONFIG_FILE, str(path), ""), OPTIONS)

    assert [(one.name, one.value) for one in given] == [
        ("--socket-reuse-port", "false"),
        ("--socket-reuse-address", "true"),
    ]
    assert notes == []
