"""Sphinx's settings for `make docs`. The site is built from the root of the repository, so that all links work in both."""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
import shutil
import sys
from pathlib import Path

from django.conf import settings
from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.logging import getLogger

import raftkv
from raftkv.build_version import RELEASE

sys.path.insert(0, str(Path(__file__).parent))
from public_api import DOCS, LOW_LEVEL, OTHER_SUBJECTS, aliases, api_subjects, hidden_members

FULLY_DOCUMENTED = tuple(f"raftkv.{name}" for name in (*raftkv.__all__, "testing"))
WIDE_COLUMNS = 90
"""A longer line does not fit into the page's column at the normal font size."""

project = "raftkv"
release = RELEASE
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
root_doc = "README"
include_patterns = [
    "*.md",
    "docs/*.md",
    "docs/reference/*.md",
    "docs/api/*.rst",
    "benchmarks/README.md",
    "tests/README.md",
    "docs/examples/README.md",
]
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
html_static_path = ["static"]
html_css_files = ["manual.css"]


def api_page(subject: str) -> str:
    return f"api/{subject.lower().replace(' ', '-')}.rst"


def api_directive(name: str) -> str:
    target = pkgutil.resolve_name(name)
    if name in LOW_LEVEL:
        return "\n\n".join([f".. automodule:: {name}", *(low_level_directive(name, one) for one in LOW_LEVEL[name])])
    if name in aliases():
        lines = [f".. py:data:: {name}", f":value: {aliases()[name].partition(' = ')[2]}"]
    elif inspect.ismodule(target):
        hidden = "__new__, __init__" if name in OTHER_SUBJECTS["fixtures"] else "__new__"
        lines = [f".. automodule:: {name}", ":members:", ":undoc-members:", f":exclude-members: {hidden}"]
    elif not inspect.isclass(target):
        lines = [f".. autofunction:: {name}"]
    elif name in OTHER_SUBJECTS["adapters"]:  # Their frameworks document the methods.
        lines = [f".. autoclass:: {name}", ":show-inheritance:", ":exclude-members: __init__, __new__"]
    else:
        lines = [
            f".. {'autoexception' if issubclass(target, Exception) else 'autoclass'}:: {name}",
            ":members:",
            ":undoc-members:",
            ":inherited-members: BaseException,OSError,tuple,list,str,int,Mapping,Sequence",
            f":exclude-members: {', '.join(sorted({'__init__', '__new__', *hidden_members(target)}))}",
        ]
    return "\n   ".join(lines)


def low_level_directive(module: str, name: str) -> str:
    target = pkgutil.resolve_name(f"{module}.{name}")
    if not (inspect.isclass(target) and target.__module__.startswith(module)):
        return f".. py:data:: {name}"
    hidden = ", ".join(sorted({"__new__", *hidden_members(target)}))
    return "\n   ".join([f".. autoclass:: {name}", ":members:", ":undoc-members:", f":exclude-members: {hidden}"])


def write_api_pages(_app: Sphinx) -> None:
    settings.configure()  # Django's adapters need settings when they are imported.
    shutil.rmtree(DOCS / "api", ignore_errors=True)
    (DOCS / "api").mkdir()
    for subject, names in api_subjects().items():
        title = f"{subject.capitalize()}\n{'=' * len(subject)}"
        (DOCS / api_page(subject)).write_text("\n\n".join([title, *map(api_directive, names)]) + "\n")


def add_directives(_app: Sphinx, name: str, source: list[str]) -> None:
    """Add what only Sphinx understands: the navigation, which follows the README, and the API reference."""
    if name == "README":
        for group in source[0].partition("\n## Manual\n")[2].split("\n### ")[1:]:
            pages = "\n".join(f"{title} <{path}>" for title, path in re.findall(r"\[([^]]+)\]\(([^)#]+\.md)\)", group))
            source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {group.splitlines()[0]}\n\n{pages}\n```\n"
    elif name == "docs/api":
        pages = "\n".join(map(api_page, api_subjects()))
        source[0] += f"\n```{{toctree}}\n:maxdepth: 1\n\n{pages}\n```\n"
    elif name.endswith("/README"):
        source[0] = f"---\norphan: true\n---\n{source[0]}"


def read_docstring(_app: Sphinx, kind: str, name: str, _object: object, _options: object, lines: list[str]) -> None:
    """Report a public name without a docstring, and mark the indented examples as code."""
    if not any(lines) and kind not in ("attribute", "data") and name.startswith(FULLY_DOCUMENTED):
        getLogger(__name__).warning("the public %s %s has no docstring", kind, name)
    lines[:] = re.sub(r"(?m)^(\S.*\n\n)(?= {4,}\S)", r"\1::\n\n", "\n".join(lines)).split("\n")


def mark_blocks(_app: Sphinx, document: nodes.document) -> None:
    """Tell the examples of docstrings from their diagrams, and mark wide diagrams for the style sheet."""
    for block in document.findall(nodes.literal_block):
        text = block.astext()
        if "language" not in block:
            block["language"] = "python3" if is_python(text) else "text"
        if block["language"] == "text" and any(len(line) > WIDE_COLUMNS for line in text.splitlines()):
            block["classes"].append("wide")


def is_python(text: str) -> bool:
    try:
        ast.parse(text)
    except SyntaxError:
        return False
    return True


def add_index_page(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        shutil.copy(Path(app.outdir, "README.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    app.connect("builder-inited", write_api_pages)
    app.connect("source-read", add_directives)
    app.connect("autodoc-process-docstring", read_docstring, priority=100)  # Before napoleon, which adds indentation.
    app.connect("doctree-read", mark_blocks)
    app.connect("build-finished", add_index_page)
