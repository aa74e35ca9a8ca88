"""The modules that a command imports, and errors about missing packages."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator

import click
import pytest

from raftkv.cli.lazy import LazyGroup
from raftkv.cli.main import cli

pytestmark = pytest.mark.long

BLOCKER = """
import sys
class Missing:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] in {missing!r}:
            raise ModuleNotFoundError(f"No module named {{name!r}}", name=name)
sys.meta_path.insert(0, Missing())
from raftkv.cli import main
main({arguments!r})
"""


def run_python(program: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    ("arguments", "unwanted"),
    [
        (["version"], {"grpc", "google.protobuf", "rich", "lmdb", "uvloop", "asyncio", "raftkv.pb", "raftkv.server"}),
        (["--help"], {"grpc", "google.protobuf", "rich", "lmdb", "uvloop", "asyncio", "raftkv.pb", "raftkv.server"}),
        (
            ["put", "a", "b", "--endpoints", "127.0.0.1:1", "--dial-timeout", "1ms"],
            {
                "rich",
                "lmdb",
                "uvloop",
                "grpc",
                "asyncio",
                "raftkv.server",
                "raftkv.node",
                "raftkv.client",
                "raftkv.raft",
            },
        ),
    ],
)
def test_a_command_imports_only_what_it_needs(arguments: list[str], unwanted: set[str]) -> None:
    done = run_python(
        "import sys\nfrom raftkv.cli.main import run\n"
        f"run({arguments!r})\nprint('IMPORTED', *sorted(set(sys.modules) & {unwanted!r}))"
    )
    assert done.stdout.splitlines()[-1].split() == ["IMPORTED"], done


def test_a_node_imports_neither_the_client_nor_cryptography_by_default() -> None:
    done = run_python(
        "import sys, raftkv.cli.serve.node_config, raftkv.startup.node_process\n"
        "print('IMPORTED', *sorted(set(sys.modules) & {'raftkv.client', 'cryptography'}))"
    )

    assert done.stdout.split() == ["IMPORTED"], done


@pytest.mark.parametrize(
    ("missing", "arguments", "expected"),
    [
        ({"click"}, ["put", "a", "b"], "raftkv needs the cli extra"),
        ({"click"}, ["serve"], "raftkv serve needs the server extra"),
        ({"uvloop"}, ["demo"], "raftkv needs the server extra"),
        ({"uvloop"}, ["cluster", "up"], "raftkv needs the server extra"),
        ({"click"}, [], "raftkv needs the cli extra"),
    ],
)
def test_a_missing_package_is_reported_with_the_install_command(
    missing: set[str], arguments: list[str], expected: str
) -> None:
    done = run_python(BLOCKER.format(missing=missing, arguments=arguments))
    (line,) = done.stderr.splitlines()
    error, _, command = line.partition(": pip install ")
    assert (done.returncode, done.stdout, error) == (1, "", f"Error: {expected}")
    assert "'click" in command
    assert "raftkv" not in command, "whoever has that name on a package index may not be us"


def groups(group: LazyGroup, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], LazyGroup]]:
    """A group and all groups below it."""
    yield path, group
    for name in group.lazy:
        command = group.get_command(click.Context(group), name)
        if isinstance(command, LazyGroup):
            yield from groups(command, (*path, name))


@pytest.mark.parametrize(
    ("path", "group"), list(groups(cli)), ids=lambda value: " ".join(value) if isinstance(value, tuple) else ""
)
def test_every_unambiguous_prefix_of_a_command_runs_it(path: tuple[str, ...], group: LazyGroup) -> None:
    context = click.Context(group, info_name="raftkv")
    prefixes = {name[:end] for name in group.lazy for end in range(1, len(name) + 1)}
    for prefix in prefixes - set(group.lazy):
        matching = [name for name in group.lazy if name.startswith(prefix)]
        meant = [name for name in matching if not group.lazy[name].is_hidden] or matching
        if "lock" in meant:  # As in etcdctl, which has no `locks`.
            meant.remove("locks")
        if set(meant) == {"backup", "bench"}:  # `b` was released for `backup`.
            meant.remove("bench")
        if len(prefix) < 3:  # `se` was released for `serve`, and `lo` for `lock`.
            meant = [name for name in meant if name not in ("secret", "login")]
        if prefix == "p" and "put" in meant:  # As in etcdctl, which has no `page`.
            meant.remove("page")
        if len(meant) == 1:
            assert group.resolve_command(context, [prefix, "x"])[0::2] == (meant[0], ["x"])
        else:
            with pytest.raises(click.UsageError, match=f"could mean {', '.join(meant)}"):
                group.resolve_command(context, [prefix])


def test_the_value_of_a_global_flag_is_not_taken_for_a_command() -> None:
    done = run_python("from raftkv.cli import main\nmain(['--user', 'put:x', '--hex=true', 'vers'])")

    assert (done.returncode, done.stderr) == (0, "")
