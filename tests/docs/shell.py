"""Console examples: parsed, run in one shell, and compared with the output in the manual."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.docs.page import Block

PROMPT = "$ "
ANY_LINES = "..."
HERE_DOCUMENT = re.compile(r"<<-?\s*['\"]?(\w+)")
END = "--- the command has ended with"

EQUAL: tuple[tuple[str, str], ...] = (
    (r"\d+\.\d+\.\d+\.post\d+(\+g[0-9a-f]+(\.changed)?)?", "0"),  # The version of a build
    (r"\b(?=[0-9a-f]*[0-9])(?=[0-9a-f]*[a-f])[0-9a-f]{6,}\b", "0"),  # Ids and hashes
    (r"\d[\d,]*(\.\d+)*", "0"),
    (r"0 ?(ns|µs|us|ms|s|m|h)\b", "0 s"),
    (r"0 ?([kKMGT]i?)?B\b", "0 B"),
    (r"(0 s)+", "0 s"),  # 1m30s
    (r"[-─━]{2,}", "--"),
    (r"[ \t]+", " "),
)
"""Parts that differ between runs, replaced in this order."""


@dataclass(frozen=True, slots=True)
class Example:
    """One command, and the output that the manual shows."""

    line: int
    command: str
    output: tuple[str, ...]

    @property
    def may_fail(self) -> bool:
        return any(line.startswith("Error") for line in self.output)


def examples(block: Block) -> list[Example]:
    """The commands of a console block.

    Raises:
        ValueError: it does not begin with a command.
    """
    found: list[Example] = []
    lines = iter(enumerate(block.lines, block.line + 1))
    for number, line in lines:
        if line.startswith(PROMPT):
            found.append(Example(number, _whole_command(line.removeprefix(PROMPT), lines), ()))
        elif found:
            last = found.pop()
            found.append(Example(last.line, last.command, (*last.output, line)))
        elif line.strip():
            raise ValueError(f"line {number}: a console block begins with a command, `$ …`, not with {line!r}")
    return found


def _whole_command(command: str, lines: Iterator[tuple[int, str]]) -> str:
    """A command with its continuation lines."""
    while command.endswith("\\"):
        command += "\n" + next(lines)[1]
    if document := HERE_DOCUMENT.search(command):
        for _, line in lines:
            command += "\n" + line
            if line.strip() == document[1]:
                break
    return command


def plain(line: str) -> str:
    """A line without the parts that differ between runs."""
    for pattern, same in EQUAL:
        line = re.sub(pattern, same, line)
    return line.strip()


def matches(shown: Iterable[str], printed: Iterable[str], same: Callable[[str], str] = plain) -> bool:
    """Whether the output is what the manual shows, after `same` has rewritten each line."""
    any_lines, got = r"(?:.*\n)*", "".join(f"{same(line)}\n" for line in printed).rstrip("\n") + "\n"
    wanted = [any_lines if line.strip() == ANY_LINES else re.escape(same(line)) + r"\n" for line in shown]
    while wanted and wanted[-1] == r"\n":  # An empty line before the next command is not output.
        wanted.pop()
    return not wanted or re.fullmatch("".join(wanted), got) is not None


class Shell:
    """One bash for all commands of a page."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def run(self, command: str) -> tuple[int, list[str]]:
        """Run a command. Returns its exit status and its output."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f"{{ {command}\n}} </dev/null\nprintf '\\n{END} %d\\n' $?\n")
        self._process.stdin.flush()
        printed: list[str] = []
        try:
            for line in self._process.stdout:
                if line.startswith(END):
                    printed[-1:] = [last] if (last := printed[-1].rstrip("\n")) else []
                    return int(line.removeprefix(END)), [one.rstrip("\n") for one in printed]
                printed.append(line)
        except TimeoutError as error:
            error.add_note(f"`{command}` has printed:\n{''.join(printed)}")
            raise
        raise ValueError(f"the shell has ended: {''.join(printed)}")

    def try_out(self, example: Example, command: str) -> str:
        """Run an example as `command`. Returns what is wrong with it, or nothing."""
        status, printed = self.run(command)
        if status and not example.may_fail:
            return f"`{example.command}` ended with {status}:\n" + "\n".join(printed)
        if not matches(example.output, printed):
            shown, got = "\n  ".join(example.output), "\n  ".join(printed)
            return f"`{example.command}`\nis shown to print\n  {shown}\nand prints\n  {got}"
        return ""


@contextmanager
def shell(directory: Path, environment: Mapping[str, str], prefix: Iterable[str] = ()) -> Iterator[Shell]:
    """A shell in a directory. Its background processes end with it."""
    with subprocess.Popen(
        [*prefix, "bash", "--noprofile", "--norc"],
        cwd=directory,
        env=dict(environment),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    ) as process:
        try:
            yield Shell(process)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
