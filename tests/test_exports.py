"""The names that `import raftkv` provides, and the modules that it loads."""

from __future__ import annotations

import inspect
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

import raftkv
import raftkv.aio
import raftkv.client
import raftkv.errors
from tests.test_layering import part_of


def test_every_exported_name_exists() -> None:
    for module in (raftkv, raftkv.aio, raftkv.client):
        for name in module.__all__:
            assert getattr(module, name) is not None, f"{module.__name__}.{name}"
        assert sorted(module.__all__) == list(dict.fromkeys(sorted(module.__all__)))


def test_every_request_error_is_exported() -> None:
    def below(cls: type[raftkv.errors.RequestError]) -> set[str]:
        return {cls.__name__}.union(*(below(child) for child in cls.__subclasses__() if _of_the_tree(child)))

    assert below(raftkv.errors.RequestError) <= set(raftkv.__all__)


def test_an_unknown_name_in_raftkv_is_an_attribute_error() -> None:
    assert not hasattr(raftkv, "conect")


@pytest.mark.long
def test_type_checkers_find_misspelt_names(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text("import raftkv\nkv = raftkv.conect()\nlate = raftkv.Timeout\nfine = raftkv.connect\n")

    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", "--cache-dir", str(tmp_path), str(program)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=Path(raftkv.__file__).parents[1])

    assert 'program.py:2: error: Module has no attribute "conect"' in done.stdout
    assert 'program.py:3: error: Module has no attribute "Timeout"' in done.stdout
    assert "program.py:4" not in done.stdout


def test_the_sync_and_async_clients_have_the_same_methods_and_arguments() -> None:
    def face(cls: type) -> dict[str, list[str]]:
        methods = inspect.getmembers(cls, inspect.isfunction)
        return {name: list(inspect.signature(m).parameters) for name, m in methods if not name.startswith("_")}

    assert face(raftkv.Client) == face(raftkv.AsyncClient)
    assert face(raftkv.client.Txn) == face(raftkv.client.AsyncTxn)
    assert inspect.signature(raftkv.connect).parameters == inspect.signature(raftkv.aio.connect).parameters


@pytest.mark.long
def test_the_source_distribution_has_no_tests(tmp_path: Path) -> None:
    """They need the whole repository. By default setuptools includes `tests/test*.py` without their helpers."""
    root = Path(raftkv.__file__).parents[1]
    for name in ("pyproject.toml", "MANIFEST.in", "README.md", "LICENSE", "raftkv/version.py", "tests/test_exports.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(root / name, tmp_path / name)

    command = [sys.executable, "-c", "import setuptools.build_meta as b; print(b.build_sdist('dist'))"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)

    with tarfile.open(tmp_path / "dist" / done.stdout.split()[-1]) as archive:
        inside = {name.partition("/")[2] for name in archive.getnames()}
    assert "raftkv/version.py" in inside
    assert not [name for name in inside if name.startswith("tests")]


def test_importing_raftkv_alone_loads_neither_grpc_nor_protobuf() -> None:
    loaded = _modules_after("import raftkv, raftkv.errors")

    assert not loaded & {"grpc", "google.protobuf", "raftkv.client", "asyncio"}


def test_the_client_imports_no_dependency_of_the_server_or_the_command() -> None:
    loaded = _modules_after("import raftkv; raftkv.connect; raftkv.aio.connect")

    assert "google.protobuf" in loaded
    assert not loaded & {"grpc", "lmdb", "uvloop", "click", "rich"}
    ours = {part_of(tuple(name.split(".")[1:])) for name in loaded if name.startswith("raftkv.")}
    assert ours - {"net", "state"} == {
        "net.blocking_channel",
        "net.tcp_info",
        "state.replicated_limits",
        "aio",
        "client",
        "system",
        "durations",
        "embedded",
        "errors",
        "net.client_tls",
        "net.connect_reason",
        "net.addresses",
        "net.connecting",
        "net.credentials",
        "net.discovery",
        "net.endpoints",
        "net.grpc_messages",
        "net.grpc_status",
        "net.hindrance",
        "net.login_file",
        "net.lookup",
        "net.namespace",
        "net.pem",
        "net.range_pages",
        "net.secret",
        "net.same_cluster",
        "net.timelines",
        "net.http2",
        "pb",
    }


def _of_the_tree(cls: type) -> bool:
    return cls.__module__ == "raftkv.errors"


def _modules_after(code: str) -> set[str]:
    command = [sys.executable, "-c", f"{code}\nimport sys\nprint(*sys.modules)"]
    return set(subprocess.run(command, capture_output=True, text=True, check=True).stdout.split())
