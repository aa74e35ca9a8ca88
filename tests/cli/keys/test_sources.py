"""The file formats that `raftkv import` reads, as editors save them. No server is needed.

A *spool* sorts the rows of an import in temporary files.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from raftkv.cli.keys.rows import BadInput, Row
from raftkv.cli.keys.sources import BYTES_MAX, opened
from raftkv.cli.keys.spool import Spool
from raftkv.cli.progress import Progress, bar

SAMPLES = {
    "a.jsonl": '\n{"key": "db/host", "value": "é $X"}\n\n{"value": 1.10, "key": "v"}\n',
    "a.json": '\n{\n  "db": {"host": "é $X"},\n  "v": 1.10\n}\n',
    "a.yaml": "# note\n---\ndb:\n  host: é $X  # note\n\nv: 1.10\n",
    "a.toml": '# note\nv = 1.10\n\n[db]\nhost = "é $X"\n',
    ".env.local": '# note\nv=0\n\nexport db/host="é $X"  # note\nv = 1.10\n',
    "consul.json": '[\n\t{"key": "db/host", "flags": 0, "value": "w6kgJFg="},\n{"key":"v","flags":0,"value":"MS4xMA=="}]',
    "etcdctl.json": '{"header":{"cluster_id":1,"revision":3},"kvs":[{"key":"ZGIvaG9zdA==","value":"w6kgJFg="},'
    '{"key":"dg==","value":"MS4xMA=="}],"count":2}\n',
    "jq.json": '{\n  "key": "db/host",\n  "value": "é $X"\n}\n{\n  "key": "v",\n  "value": "1.10"\n}\n',
    "jq-slurp.jsonl": '[{"key": "db/host", "value": "é $X"}, {"key": "v", "value": "1.10"}]',
}
LAUGHS = "a0: &a0 [x, x]\n" + "".join(f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 60))


def read(path: Path, content: str | bytes | None = None) -> dict[str, str | None]:
    if content is not None:
        path.write_bytes(content.encode() if isinstance(content, str) else content)
    with opened(str(path), "", Progress()) as source:
        return {key.decode(): value and value.decode("utf-8") for key, _, value, _ in source.rows}


@pytest.mark.parametrize("name", SAMPLES)
@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-8", "\r")])
def test_every_format_is_read_with_any_mark_and_line_ending_also_without_its_name(
    tmp_path: Path, name: str, encoding: str, newline: str
) -> None:
    content = SAMPLES[name].replace("\n", newline).encode(encoding)

    assert read(tmp_path / name, content) == read(tmp_path / "data", content) == {"db/host": "é $X", "v": "1.10"}


@pytest.mark.parametrize("name", SAMPLES)
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_another_encoding_is_refused_with_its_cause(tmp_path: Path, name: str, encoding: str) -> None:
    for path in (tmp_path / name, tmp_path / "data"):
        with pytest.raises(BadInput, match="redirects as UTF-16"):
            read(path, SAMPLES[name].encode(encoding))


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        *(("a.yaml", f"a: {typed}", typed) for typed in ("010", "no", "1.10", "1e3", "True", "12:30", "2026-01-01")),
        *(("a.toml", f"a = {typed}", typed) for typed in ("0x10", "1_000", "+1.10", "true", "1979-05-27 07:32:00Z")),
        *(("a.json", f'{{"a": {typed}}}', typed) for typed in ("1.10", "-0", "1E400", "false", "[]", "{}")),
        *(("a.yaml", f"a: {typed}", b"") for typed in ("null", "~", "")),
        ("a.json", '{"a": null}', b""),
        ("a.yaml", "a: 'null'", "null"),
        ("a.yaml", "a: !!binary aGk=", "hi"),
        ("a.yaml", "a: |\n  one\n  two\n", "one\ntwo\n"),
        ("a.yaml", "a: [010, no, 1.10, '2', true, null, {b: é}]", '["010","no",1.10,"2",true,null,{"b":"é"}]'),
        ("a.yaml", "a: [{b: False}, TRUE, 'True', Off]", '[{"b":false},true,"True","Off"]'),
        ("a.env", "a=  # note", b""),
        ("a.toml", "a = [0x10, 1.10, 07:00:00, true, inf]", '[16,1.10,"07:00:00",true,"inf"]'),
        ("a.toml", "[[a]]\nb = 1\n[[a]]\nb = 2", '[{"b":1},{"b":2}]'),
        *(("a.env", f"a={typed}", r"C:\new") for typed in (r"C:\new", r"'C:\new'", r'"C:\\new"')),
        ("a.env", r'a="C:\Users"', r"C:\Users"),
        ("a.env", r'a="\\\\host\\new"', r"\\host\new"),
        ("a.env", r'a="to:\nann"', "to:\nann"),
        ("a.env", "a='${HOME} #1'", "${HOME} #1"),
        ("a.env", 'a="one\r\ntwo"', "one\ntwo"),
    ],
)
def test_a_scalar_stays_as_typed_and_a_list_becomes_json(tmp_path: Path, name: str, text: str, value: str) -> None:
    assert read(tmp_path / name, text) == {"a": value}


def test_yaml_merges_do_not_replace_own_or_earlier_names(tmp_path: Path) -> None:
    found = read(tmp_path / "a.yml", "x: &x {a: 1, b: 1}\ny: &y {b: 2, c: 2}\nz:\n  a: 3\n  <<: [*x, *y]\n")

    assert [found[f"z/{name}"] for name in "abc"] == ["3", "1", "2"]


@pytest.mark.parametrize(
    ("name", "content", "line", "reason"),
    [
        ("a.jsonl", '{"key": "a", "value": ""}\n\n{"key": "b", "val', 3, "invalid JSON"),
        ("a.jsonl", '\n{"key": "a", "value": "", "tll": 5}\n', 2, '"tll" is unknown'),
        ("a.jsonl", '{"key": "a", "value": "", "ttl": 0}\n', 1, "whole seconds"),
        ("a.jsonl", '{"key": "a", "value_base64": "é"}\n', 1, "not base64"),
        ("a.jsonl", '{"key": "a"}\n', 1, 'either "value" or'),
        ("a.jsonl", b'\n{"key": "a", "value": "\xe9"}\n', 2, "UTF-8"),
        ("a.json", '{"a": [{"b": 1}],\n"c": "d\\":",\n"e": "\\ud800"}', 0, '"e": .* Unicode'),
        ("a.json", '{"a": 1, // c\n"b": 2}', 1, "no comments"),
        ("a.json", '{\n"a": 1,}', 2, "comma before the bracket"),
        ("a.json", '[{"key": "a", "value": ""}, {"key": "b", "value": "", "ttl": 0}]', 0, 'entry 2 with the key "b"'),
        ("a.jsonl", b'{"key": "a", "value": ""}\n' * 9 + '{"key": "b"}'.encode("utf-16"), 10, "UTF-16"),
        ("a.json", '{"a": 1\n"b": 2}', 2, "invalid JSON"),
        ("a.json", "[1]", 1, "a list at the top"),
        ("a.json", '{"header":{"cluster_id":1,"revision":3},"count":2}', 1, "--count-only"),
        ("a.json", '{"header":{"cluster_id":1,"revision":3},"kvs":[{"key":"dg=="}],"count":1}', 1, "--keys-only"),
        ("a.yaml", "a: 1\n b: 2\n", 2, "invalid YAML"),
        ("a.yaml", "a: 1\nb: é\x07\n", 2, "invalid YAML"),
        ("a.yaml", "a:\n\tb: 2\n", 2, "not tabs"),
        ("a.yaml", "a:\xa01\nb: 2\n", 2, "no-break space"),
        ("a.toml", "```toml\na = 1\n```\n", 1, "Markdown"),
        ("a.yaml", "a: 1\n---\nb: 2\n", 3, "second YAML document"),
        ("a.yaml", "a: 1\nb: !secret x\n", 2, "!secret is unknown"),
        ("a.yaml", "a: &a [*a]\n", 1, "contains itself"),
        ("a.toml", "a = 1\nb = \nc = 1\n", 2, "invalid TOML"),
        ("a.toml", "[t]\na = 1\na = 2\nb = 3\n", 3, "invalid TOML"),
        ("a.env", "a=1\n\n\nb='open\n", 4, "NAME=value"),
        ("a.env", "a=1\nb\n", 2, "NAME=value"),
        ("a.env", b"a=1\nb=caf\xe9\n", 2, "UTF-8"),
        ("a.env", r'a="C:\Users\ann"', 1, "Windows path"),
        ("a.env", r'export a = ".\temp"', 1, "Windows path"),
        ("a.env", r"a='\\host\share'", 1, "Windows path"),
        ("m.properties", "url=jdbc\\:h2\n", 0, ".properties files are not supported"),
        ("php.INI", "[a]\nb = 1\n", 0, ".ini files are not supported"),
        ("a.txt", "\nhello\n", 2, "--format"),
        pytest.param("a.json", "[" * 100_000, 1, "too deeply", id="deep JSON"),
        pytest.param("a.yaml", "[" * 150, 1, "too deeply", id="deep YAML"),
        pytest.param("a.toml", "a = 1\nb = " + "[" * 5000 + "]" * 5000 + "\nc = 1", 2, "(?i)nest", id="deep TOML"),
        pytest.param("a.toml", "a = 1\n" + "b." * 150 + "b = 1\nc = 1", 2, "(?i)nest", id="long TOML name"),
        pytest.param("a.yaml", LAUGHS, 15, "aliases repeat too much", id="aliases"),
        pytest.param("a.yaml", "#" * (BYTES_MAX["yaml"] + 1), 0, "allowed: 2 MiB", id="large"),
    ],
)
def test_an_error_names_its_line(tmp_path: Path, name: str, content: str | bytes, line: int, reason: str) -> None:
    with pytest.raises(BadInput, match=reason) as caught:
        read(tmp_path / name, content)

    assert caught.value.line == line


def test_a_folder_gives_its_files_unchanged_without_hidden_ones(tmp_path: Path) -> None:
    (tmp_path / ".data").mkdir()
    (tmp_path / ".data/a.yaml").write_bytes(b"a: 1\r\n")
    (tmp_path / "mail").symlink_to(".data")

    assert read(tmp_path) == {"mail/a.yaml": "a: 1\r\n"}


def test_a_folder_with_a_loop_or_a_pipe_is_refused(tmp_path: Path) -> None:
    (tmp_path / "loop").symlink_to(".")
    with pytest.raises(BadInput, match="a link to a folder that contains it"):
        read(tmp_path)
    os.mkfifo(tmp_path / "a")
    with pytest.raises(BadInput, match="not a regular file"):
        read(tmp_path)


@pytest.mark.parametrize("is_shuffled", [False, True])
def test_a_spool_sorts_rows_of_many_runs(is_shuffled: bool) -> None:
    rows: list[Row] = [(b"%04d" % number, number, b"x" * number, None) for number in range(2000)]

    with Spool[Row](run_bytes=300_000) as spool:
        spool.extend(random.Random(1).sample(rows, len(rows)) if is_shuffled else rows)

        assert (list(spool), len(spool), spool.bounds) == (rows, 2000, (b"0000", b"1999"))


def test_a_progress_bar_shows_the_share_that_is_done() -> None:
    assert bar("writing", 250, 1000) == "writing [#####               ] 250 of 1,000 keys"
