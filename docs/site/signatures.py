"""The signatures of the public Python API, as Markdown with stubs. The text is the same for every version of Python."""

from __future__ import annotations

import dataclasses
import inspect
import pkgutil
import re
import textwrap
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cached_property
from typing import Any, get_overloads

from public_api import aliases, api_subjects, documented_attributes, hidden_members, public_names

import raftkv.errors

WIDTH = 120
PROTOCOLS = {f"__{name}__" for name in ("enter", "aenter", "iter", "next", "anext", "contains", "getitem", "len")}


def summary(target: Any) -> str:
    """Return the first sentence of a docstring, unless Python has generated it."""
    if inspect.isclass(target) and (target.__doc__ or "").startswith(f"{target.__name__}("):
        return ""
    paragraph = " ".join((target.__doc__ or "").partition("\n\n")[0].split())
    return re.split(r"(?<=\.) ", paragraph)[0]


def default_text(value: object) -> str:
    if isinstance(value, Enum):
        return f"{type(value).__name__}.{value.name}"
    return repr(value) if isinstance(value, int | float | str | bytes | tuple | None) else "..."


def parameters(signature: inspect.Signature) -> Iterator[str]:
    has_star = False
    for one in signature.parameters.values():
        if one.kind is one.KEYWORD_ONLY and not has_star:
            yield "*"
        has_star = one.kind in (one.VAR_POSITIONAL, one.KEYWORD_ONLY)
        if one.name not in ("self", "cls"):
            stars = {one.VAR_POSITIONAL: "*", one.VAR_KEYWORD: "**"}.get(one.kind, "")
            default = "" if one.default is one.empty else f" = {default_text(one.default)}"
            yield f"{stars}{one.name}: {one.annotation}{default}"


def function_stub(name: str, function: Callable[..., Any]) -> str:
    """Return the declaration of each overload. A blocking method has those of the coroutine that it wraps."""
    start = f"{'async ' if inspect.iscoroutinefunction(function) else ''}def {name}("
    stubs = [declaration(start, inspect.signature(one)) for one in get_overloads(function) or [function]]
    inner = getattr(function, "__wrapped__", None)
    if inspect.isgeneratorfunction(inner):
        stubs.insert(0, "@contextmanager")
    elif inspect.isasyncgenfunction(inner):
        stubs.insert(0, "@asynccontextmanager")
    return "\n".join(stubs)


def declaration(start: str, signature: inspect.Signature) -> str:
    lines = [start]
    for text in parameters(signature):
        if len(lines[-1] + text) > WIDTH:
            lines[-1] = lines[-1].rstrip()
            lines.append("    ")
        lines[-1] += f"{text}, "
    return "\n".join(lines).removesuffix(", ") + f") -> {signature.return_annotation}"


def described(stub: str, text: str) -> str:
    comment = textwrap.wrap(text, WIDTH, initial_indent="    # ", subsequent_indent="    # ", break_on_hyphens=False)
    return "\n".join([stub, *comment])


def own_stubs(cls: type) -> Iterator[tuple[str, str]]:
    """Return the name and the stub of each member that is not inherited. A later one replaces an earlier one."""
    texts = {name: text for base in reversed(cls.__mro__) for name, text in documented_attributes(base).items()}
    types = {name: getattr(one, "__forward_arg__", one) for name, one in inspect.get_annotations(cls).items()}
    defaults = {field.name: field.default for field in dataclasses.fields(cls)} if dataclasses.is_dataclass(cls) else {}
    for name in types | documented_attributes(cls):
        stub = f"{name}: {types[name]}" if name in types else name
        if defaults.get(name, dataclasses.MISSING) is not dataclasses.MISSING:
            stub += f" = {default_text(defaults[name])}"
        yield name, described(stub, texts.get(name, ""))
    for name, member in vars(cls).items():
        if isinstance(member, property | cached_property):
            getter = member.fget if isinstance(member, property) else member.func
            yield name, described(f"{name}: {types.get(name) or getter.__annotations__['return']}", summary(member))
        elif isinstance(member, classmethod | staticmethod):
            yield name, described(f"@{type(member).__name__}\n{function_stub(name, member.__func__)}", summary(member))
        elif inspect.isfunction(member):
            yield name, described(function_stub(name, member), summary(member))


def class_stub(cls: type) -> str:
    hidden = hidden_members(cls)
    if issubclass(cls, Enum):
        return ", ".join(name for name in cls.__members__ if name not in hidden)
    is_error = issubclass(cls, Exception)
    owners = [cls] if is_error else [base for base in reversed(cls.__mro__) if base.__module__.startswith("raftkv.")]
    stubs = {name: stub for owner in owners for name, stub in own_stubs(owner)}
    protocols = PROTOCOLS - {"__next__", "__anext__"} if "next" in stubs else PROTOCOLS  # `next` has the exact type.
    shown = [stub for name, stub in stubs.items() if name in protocols or not (name[0] == "_" or name in hidden)]
    if is_error:
        shown.insert(0, f"class {cls.__name__}({', '.join(base.__name__ for base in cls.__bases__)})")
    elif "__init__" in stubs and has_public_constructor(cls):
        shown.insert(0, stubs["__init__"])
    return "\n".join(shown)


def has_public_constructor(cls: type) -> bool:
    """A client or `open` creates most objects, and the fields of a dataclass show its constructor."""
    is_created_by_us = cls.__module__.startswith(("raftkv.client", "raftkv.testing")) or hasattr(cls, "open")
    return not (is_created_by_us or dataclasses.is_dataclass(cls) or getattr(cls, "_is_protocol", False))


def section(title: str, target: Any) -> Iterator[str]:
    if inspect.ismodule(target):
        for name in public_names(target):
            yield from section(f"{title}.{name}", getattr(target, name))
    elif inspect.isclass(target) or inspect.isfunction(target):
        if not target.__module__.startswith("raftkv."):  # An alias, such as NodeId.
            return
        yield f"### {title}"
        yield summary(target)
        stub = class_stub(target) if inspect.isclass(target) else function_stub(title.rpartition(".")[2], target)
        yield f"```python3\n{stub}\n```" if stub else ""


def further_errors() -> Iterator[str]:
    return (f"raftkv.errors.{name}" for name in raftkv.errors.__all__ if name not in raftkv.__all__)


def python_page() -> Iterator[str]:
    yield "# Python signatures"
    yield "<!-- fmt:off -->"
    yield (
        "These are the functions and classes of the [public API](../api.md), without `self`. `help()` has the whole "
        "docstrings. They use these aliases, which `raftkv` exports. `Channel` is a channel of grpcio."
    )
    yield "\n".join(["```python3", *aliases().values(), "```"])
    subjects = api_subjects()
    subjects["errors"] += further_errors()
    del subjects["adapters"]  # Their frameworks define the signatures.
    del subjects["type aliases"]
    for subject, names in subjects.items():
        yield f"## {subject.capitalize()}"
        for name in names:
            yield from section(name, pkgutil.resolve_name(name))
