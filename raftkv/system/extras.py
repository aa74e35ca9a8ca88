"""Functions that tell how to install raftkv's pip extras, and check whether the packages of a server are installed."""

from __future__ import annotations

from importlib import import_module

EXTRA_BY_COMMAND = {"serve": "server", "demo": "server", "cluster": "server"}
"""Names of the commands that need an optional extra, with the name of this extra."""


def how_to_install(extra: str) -> str:
    """Return the pip command that installs the packages of an optional extra, such as `server`.

    The command lists the required packages instead of raftkv, because raftkv is not in a package index, where anybody
    could publish a package with this name.
    """
    # The import is inside the function, because this module is slow to import and rarely needed.
    from importlib.metadata import PackageNotFoundError, requires

    try:
        lines = requires("raftkv") or []
    except PackageNotFoundError:  # raftkv is not installed, because it runs from a checkout.
        lines = []
    wanted = [line.partition(";") for line in lines]
    packages = [name.strip().replace(" ", "") for name, _, when in wanted if not when or extra in when]
    if not packages:
        return f"in a checkout of raftkv, pip install '.[{extra}]'"
    return "pip install " + " ".join(f"'{package}'" for package in packages)


def import_server() -> None:
    """Raise ModuleNotFoundError if the extra `server` is missing. Call this before starting nodes as processes."""
    for module in ("lmdb", "uvloop"):
        import_module(module)
