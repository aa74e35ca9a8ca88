"""Decides which command lines are forked, and what their templates import."""

import os
import pkgutil
import re
import sys
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]

FORKED = "# This program may be forked.\n"
"""The first line of a program for `python -c` that does not depend on a real start."""

NODE = ("raftkv.cli.main", "raftkv.cli.serve.command", "encodings.idna", "importlib.readers")
COMMAND = ("raftkv.cli.main", "raftkv.net.caller", "asyncio")
GATE = ("raftkv.lab.cluster.gate", "shutil")
TOOL = (
    *NODE,
    *("raftkv.cli.backup.commands", "raftkv.cli.bench", "raftkv.cli.diagnosis.doctor", "raftkv.cli.diagnosis.reports"),
    *("raftkv.cli.lab.cluster", "raftkv.cli.lab.drill", "raftkv.lab.cluster.local", "raftkv.lab.drill.run"),
    *("raftkv.backup.process", "raftkv.client.synchronous", "raftkv.embedded.process", "raftkv.embedded.member"),
    *("tests.forking.forks", "tests.support"),
)
"""Nearly all of raftkv, so that a process with these imports can fork any other program."""

STARTERS = (
    *("raftkv cluster", "raftkv demo", "raftkv drill", str(ROOT / "cluster/local.py"), FORKED),
    *("benchmarks.disaster", "benchmarks.zones", "benchmarks.zones.play"),
)
"""Programs that start nodes. They fork those, too."""
PROGRAMS = {
    NODE: (
        *("raftkv serve", "tests.small_limits", "tests.server.flags.altered_serve", "tests.storage_faults.lying_serve"),
        *("tests.diagnosis.doctor.apart_serve", "tests.diagnosis.doctor.late_serve"),
        *("tests.nemesis.miscounting_serve", "tests.nemesis.zone_blind_serve"),
    ),
    GATE: ("raftkv.lab.cluster.proxy", "raftkv.lab.cluster.reaper"),
    TOOL: (
        *STARTERS,
        *("raftkv backup", "raftkv bench", "raftkv doctor", "raftkv top", "raftkv why"),
        *("raftkv.embedded.process", "raftkv.lab.drill.guard", "from raftkv.lab.bench.worker import main; main()"),
        *("tests.client.scheduling.job_faults", "tests.client.scheduling.machine_kills"),
    ),
}
"""By the modules of their template: modules for `-m`, first lines for `-c`, and scripts. Other commands of raftkv get
`COMMAND`."""

WRAPPERS = {
    ("-IS", str(ROOT / "tests/nemesis/named_node.py")): "tests.nemesis.named_node",
    ("-IS", str(ROOT / "tests/rigs/production_node.py")): "tests.rigs.production_node",
    ("-m", "tests.storage_faults.faulty_serve"): "tests.storage_faults.faulty_serve",
}
"""Programs that only replace themselves with the result of their module's `command_for`."""


@dataclass(frozen=True)
class Command:
    """A Python program, after the effects of the programs that precede it on its command line."""

    words: list[str]
    variables: dict[str, str]
    network: str | None
    """The path of the network namespace that it enters."""
    code: Path
    """The folder from which it imports raftkv."""
    modules: tuple[str, ...]
    is_starter: bool


def forkable(arguments, environment, directory):
    """Return the `Command` of a command line, or None if it must be executed."""
    variables = {_plain_text(name): _plain_text(value) for name, value in environment.items()}
    words, network = _unwrapped(list(map(_plain_text, arguments)), variables)
    program = _program_of(words)
    code = _code_of(words, variables, directory) if program else None
    if code is None:
        return None
    is_command = program.partition(" ")[0] == "raftkv"
    modules = next((modules for modules, programs in PROGRAMS.items() if program in programs), None)
    if modules is None or (code != ROOT and program != "raftkv serve"):  # A release has other modules.
        modules = COMMAND if is_command else None
    return modules and Command(words, variables, network, code, modules, modules == TOOL and program in STARTERS)


def _plain_text(value):
    """Convert a path, bytes or a subclass of `str`."""
    return os.fsdecode(os.fsencode(value))


def _unwrapped(words, variables):
    """Return the words after `env`, `nsenter` and `WRAPPERS`, and the network namespace. Updates the variables."""
    network = None
    while True:
        match words:
            case ["env", setting, *rest] if re.match(r"\w+=", setting):
                name, _, value = setting.partition("=")
                variables[name] = value
                words = ["env", *rest] if rest and re.match(r"\w+=", rest[0]) else rest
            case ["nsenter", "--target", pid, "--net", *rest] if os.geteuid() == 0:
                words, network = rest, f"/proc/{pid}/ns/net"
            case [sys.executable, flag, name, *rest] if (flag, name) in WRAPPERS:
                words = pkgutil.resolve_name(WRAPPERS[flag, name]).command_for(rest)
            case _:
                return words, network


def _program_of(words):
    """Return the name of a Python program as in `PROGRAMS`, or None."""
    if words[:1] != [sys.executable]:
        return None
    match words[2:] if words[1:2] == ["-P"] else words[1:]:
        case ["-m", "raftkv", *arguments]:
            return "raftkv " + next((word for word in arguments if re.fullmatch("[a-z][a-z-]*", word)), "")
        case ["-m", module, *_]:
            return module
        case ["-c", text, *_]:
            return "".join(text.splitlines(keepends=True)[:1])
        case [script, *_] if os.path.isabs(script):
            return script
    return None


def _code_of(words, variables, directory):
    """Return the folder from which the command imports raftkv, if that is this checkout or a recent release."""
    entries = map(Path, variables.get("PYTHONPATH", str(ROOT)).split(os.pathsep))
    added = {one for one in entries if not (one.is_relative_to(sys.prefix) or one.is_relative_to(sys.base_prefix))}
    if len(added) != 1:
        return None
    (code,) = added
    if words[1] != "-P" and directory != code and (directory / "raftkv").exists():
        return None
    is_release = code.name.startswith("release-") and (code / "raftkv/cli/serve/command.py").exists()
    return code if code == ROOT or is_release else None
