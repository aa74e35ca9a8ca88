"""Lists the benchmarks."""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

import click


def programs() -> Iterator[tuple[str, str]]:
    """Yield the name of each module that can be run, and its first sentence. Importing all would take seconds."""
    root = Path(__file__).parent
    for path in sorted(root.rglob("*.py")):
        source = path.read_text()
        name = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__main__")
        is_helper = "." in name and "\n@benchmark" not in source
        if name != "__main__" and "\nif __name__" in source and not is_helper:
            text = ast.get_docstring(ast.parse(source)) or ""
            if text.startswith("The command line"):
                text = ast.get_docstring(ast.parse(path.with_name("__init__.py").read_text())) or text
            yield name, " ".join(text.partition("\n\n")[0].split()).partition(". ")[0].rstrip(".")


if __name__ == "__main__":
    formatter = click.HelpFormatter()
    formatter.write_usage("python -m benchmarks.NAME", "[--help]")
    with formatter.section("Benchmarks"):
        formatter.write_dl(list(programs()))
    click.echo(formatter.getvalue(), nl=False)
    sys.exit(0 if sys.argv[1:] in ([], ["-h"], ["--help"]) else 2)
