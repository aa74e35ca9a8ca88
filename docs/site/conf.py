"""Sphinx's settings for `make docs`. The site is built from the root of the repository, so that all links work in both."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from sphinx.application import Sphinx
from sphinx.util.logging import getLogger

from raftkv.build_version import RELEASE

PUBLIC_MODULES = ("raftkv", "raftkv.aio", "raftkv.testing")

project = "raftkv"
release = RELEASE
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
root_doc = "README"
include_patterns = ["*.md", "docs/*.md", "benchmarks/README.md", "tests/README.md"]
exclude_patterns = [".*", "build"]
myst_heading_anchors = 4
default_role = "code"
smartquotes = False
autodoc_member_order = "bysource"
autodoc_class_signature = "separated"
autodoc_preserve_defaults = True
napoleon_use_ivar = True
toc_object_entries_show_parents = "hide"
maximum_signature_line_length = 100
html_theme = "furo"
html_title = f"raftkv {RELEASE}"
html_show_copyright = False


def add_directives(_app: Sphinx, name: str, source: list[str]) -> None:
    """Add what only Sphinx understands: the navigation, which follows the README, and the API reference."""
    if name == "README":
        for group in source[0].partition("\n## Manual\n")[2].split("\n### ")[1:]:
            pages = "\n".join(f"{title} <{path}>" for title, path in re.findall(r"\[([^]]+)\]\(([^)#]+\.md)\)", group))
            source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {group.splitlines()[0]}\n\n{pages}\n```\n"
    elif name == "docs/api":
        options = (
            ":members:",
            ":undoc-members:",
            ":inherited-members: BaseException,OSError,tuple,list,str,int,Mapping,Sequence",
        )
        for module in PUBLIC_MODULES:
            excluded = ":exclude-members: __init__, __new__" + (", AsyncClient" if module == "raftkv" else "")
            directive = "\n   ".join((f".. automodule:: {module}", *options, excluded))
            source[0] += f"\n## `{module}`\n\n```{{eval-rst}}\n{directive}\n```\n"
    elif name.endswith("/README"):
        source[0] = f"---\norphan: true\n---\n{source[0]}"


def read_docstring(_app: Sphinx, kind: str, name: str, _object: object, _options: object, lines: list[str]) -> None:
    """Report a public name without a docstring, and mark the indented examples as code."""
    if not any(lines) and kind not in ("attribute", "data"):
        getLogger(__name__).warning("the public %s %s has no docstring", kind, name)
    lines[:] = re.sub(r"(?m)^(\S.*\n\n)(?=    \S)", r"\1::\n\n", "\n".join(lines)).split("\n")


def add_index_page(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        shutil.copy(Path(app.outdir, "README.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_directives)
    app.connect("autodoc-process-docstring", read_docstring, priority=100)  # Before napoleon, which adds indentation.
    app.connect("build-finished", add_index_page)
