"""Opens the file or folder of an import, and finds its format.

Each key of the input becomes a `Row` (`raftkv.cli.keys.rows`).
"""

from __future__ import annotations

import os
import re
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TextIO

from raftkv.cli.keys import documents, records
from raftkv.cli.keys.rows import BadInput, Row
from raftkv.cli.progress import Progress, bar
from raftkv.cli.text_input import NOT_UTF8, as_text, bad_line, likely_cause

BYTES_MAX: Final = {"json": 32 << 20, "yaml": 2 << 20, "toml": 2 << 20, "env": 2 << 20}
"""Limits of the formats that are read whole. Their parsers need up to a hundred times as much memory."""
FILE_BYTES_MAX: Final = 32 << 20
"""Limit of a file in a folder. The servers' limit for a value is usually lower, and is checked later."""
BEGINNING_CHARACTERS: Final = 100
"""They are checked before the format is detected, which would fail with a less useful error."""
_FORMAT_BY_SUFFIX: Final = {".yaml": "yaml", ".yml": "yaml", ".toml": "toml"}
_SUFFIXES_REFUSED: Final = (".properties", ".ini")
"""These look like .env or TOML, but have other escapes and comments."""
_FORMAT_BY_FIRST_LINE: Final = {
    r"\[\[?[A-Za-z_][\w.\"' -]*\]": "toml",
    r"[\[{]|/\*": "json",
    r"(export\s+)?[\w.-]+=": "env",
    r"[\w.\"'-]+\s+=": "toml",
    r"---|%YAML|[^=]+?:(\s|$)": "yaml",
}
_PARSERS: Final = {"yaml": documents.yaml_document, "toml": documents.toml_document, "env": documents.env_document}


@dataclass(frozen=True, slots=True)
class Source:
    """The rows of a file. `has_whole_keys` is True for the dump of a store, and False for names below a prefix.

    `namespaces` has the key prefixes of the clients that exported its queued jobs and schedules. It is filled while the
    rows are read.
    """

    rows: Iterable[Row]
    has_whole_keys: bool = False
    namespaces: set[bytes] = field(default_factory=set)


@contextmanager
def opened(name: str, file_format: str, progress: Progress) -> Iterator[Source]:
    """Open a file, a folder, or stdin for `-`. If `file_format` is empty, it is detected.

    Raises:
        BadInput, OSError: also while the rows are read.
    """
    if name != "-" and os.path.isdir(name):
        if file_format:
            raise BadInput(0, "the files of a folder are stored as they are; --format is only for a file")
        yield Source(_rows_of_folder(os.fsencode(name), b"", (), progress))
        return
    with ExitStack() as stack:
        file = sys.stdin.buffer if name == "-" else stack.enter_context(open(name, "rb"))
        if name == "-" or not file.seekable():
            copy = stack.enter_context(tempfile.TemporaryFile(prefix="raftkv-"))
            progress.describe = lambda: f"received {copy.tell() >> 20:,} MiB" if copy.tell() else ""
            stack.callback(progress.show, "")
            shutil.copyfileobj(file, copy)
            file = copy
        size = file.seek(0, os.SEEK_END)
        file.seek(0)
        text = stack.enter_context(as_text(file))
        _check_text(text.read(BEGINNING_CHARACTERS))
        text.seek(0)
        yield _source(text, file_format or _format_of(name, text), size, progress, is_forced=bool(file_format))


def _check_text(text: str) -> None:
    if line := bad_line(text):
        raise BadInput(line, NOT_UTF8)


def _source(file: TextIO, file_format: str, size: int, progress: Progress, *, is_forced: bool) -> Source:
    file.seek(0)
    namespaces: set[bytes] = set()
    if file_format == "jsonl":
        rows = records.rows_of_lines(_lines(file, size, progress), namespaces)
        return Source(rows, has_whole_keys=True, namespaces=namespaces)
    if size > BYTES_MAX[file_format]:
        limit = f"{BYTES_MAX[file_format] >> 20} MiB"
        raise BadInput(0, f"the file is too large; allowed: {limit} of {file_format}, or JSON Lines of any size")
    progress.show("reading")
    text = file.read()
    _check_text(text)
    try:
        if file_format != "json":
            return Source(documents.rows_of(_PARSERS[file_format](text)))
        roots = documents.json_documents(text)
    except BadInput as error:
        raise BadInput(error.line, error.reason + likely_cause(text, error.line)) from None
    if not roots:
        return Source(())
    is_plain_json = is_forced and len(roots) == 1 and records.is_record(roots[0])
    dump = None if is_plain_json else records.rows_of_dump(roots, namespaces)
    return (
        Source(documents.rows_of(roots[0]))
        if dump is None
        else Source(dump, has_whole_keys=True, namespaces=namespaces)
    )


def _lines(file: TextIO, size: int, progress: Progress) -> Iterator[str]:
    while lines := file.readlines(1 << 20):
        progress.show(bar("reading", file.buffer.tell(), size, unit="bytes"))
        yield from lines


def _format_of(name: str, file: TextIO) -> str:
    path = Path(name.lower())
    if path.suffix in _FORMAT_BY_SUFFIX:
        return _FORMAT_BY_SUFFIX[path.suffix]
    if path.suffix in _SUFFIXES_REFUSED:
        advice = "convert it to YAML or TOML, or add --format env if all its lines are plain NAME=value"
        raise BadInput(0, f"{path.suffix} files are not supported; {advice}")
    if path.suffix == ".env" or (path.name.startswith(".env") and path.suffix != ".json"):
        return "env"
    lines = enumerate(iter(lambda: file.readline(BYTES_MAX["json"]), ""), 1)
    number, first = next(
        ((at, text) for at, line in lines if (text := line.strip()) and not _is_comment(text)), (0, "")
    )
    if not first or _is_line_of_export(first):
        return "jsonl"
    if path.suffix in (".jsonl", ".ndjson"):
        return "json" if first == "{" or first.startswith("[") else "jsonl"  # As jq prints them without -c.
    if path.suffix == ".json":
        return "json"
    for pattern, file_format in _FORMAT_BY_FIRST_LINE.items():
        if re.match(pattern, first[:1000]):
            return file_format
    raise BadInput(number, "the format is unknown; name it with --format jsonl, json, yaml, toml or env")


def _is_comment(line: str) -> bool:
    return line.startswith(("#", "//"))


def _is_line_of_export(line: str) -> bool:
    if not re.match(rf'\{{\s*"({"|".join((*records.FIELDS, records.INCOMPLETE))})"', line):
        return False
    try:
        return records.is_record(documents.json_documents(line)[0])
    except BadInput:
        return False


def _rows_of_folder(folder: bytes, path: bytes, above: tuple[bytes, ...], progress: Progress) -> Iterator[Row]:
    """Yield the files at any depth. Links are followed, as a mounted ConfigMap of Kubernetes needs.

    Hidden folders are skipped. Hidden files have no value, so the import reports them as skipped.
    """
    real = os.path.realpath(folder)
    if real in above:
        raise BadInput(0, f"{os.fsdecode(path)} is a link to a folder that contains it")
    progress.show(f"reading {os.fsdecode(folder)!r}")
    for name in sorted(os.listdir(folder)):
        place = os.path.join(folder, name)
        if name.startswith(b"."):
            if os.path.isfile(place):
                yield path + name, 0, None, None
            continue
        found = os.stat(os.fsdecode(place))
        if stat.S_ISDIR(found.st_mode):
            yield from _rows_of_folder(place, path + name + b"/", (*above, real), progress)
        elif not stat.S_ISREG(found.st_mode) or found.st_size > FILE_BYTES_MAX:
            raise BadInput(0, f"{os.fsdecode(path + name)} is not a regular file of at most {FILE_BYTES_MAX >> 20} MiB")
        else:
            yield path + name, 0, Path(os.fsdecode(place)).read_bytes(), None
