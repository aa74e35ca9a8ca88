"""Prints the public interface of a version as JSON: its Python API, commands and protocols.

Each part has a list of facts. A fact that begins with `NEEDS` is a demand on the caller; any other one is a promise.
The version's own manual decides what is public, so a name that leaves today's manual is still compared. Defaults and
type annotations may change, and are left out. The frameworks define the signatures of the adapters.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
import pkgutil
import sys
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from pathlib import Path

import click

import raftkv
import raftkv.pb
from raftkv.cli.main import cli
from raftkv.pb.services import methods

NEEDS = "needs "
FURTHER_PROTOCOLS = {"__aiter__", "__await__", "__bool__", "__index__", "__lt__", "__gt__"}

Parts = Iterator[tuple[str, list[str]]]


def call_facts(function) -> list[str]:
    facts = ["is awaited" if inspect.iscoroutinefunction(function) else "is called"]
    parameters = [one for one in inspect.signature(function).parameters.values() if one.name not in ("self", "cls")]
    for position, one in enumerate(parameters, start=1):
        if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            facts.append("takes any keyword" if one.kind is one.VAR_KEYWORD else f"takes any from position {position}")
            continue
        if one.kind is not one.POSITIONAL_ONLY:
            facts.append(f"takes {one.name}=")
        if one.kind is not one.KEYWORD_ONLY:
            facts.append(f"takes {one.name} at position {position}")
        if one.default is one.empty:
            facts.append(NEEDS + one.name)
    return facts


def class_parts(name: str, cls: type, manual) -> Parts:
    if issubclass(cls, Enum):
        yield name, [f"has {member} = {one.value!r}" for member, one in cls.__members__.items()]
        return
    is_error = issubclass(cls, BaseException)
    facts = [f"is caught as {base.__name__}" for base in cls.__mro__ if is_error]
    if hasattr(cls, "_fields"):
        facts.append(f"unpacks as {', '.join(cls._fields)}")
    if (dataclasses.is_dataclass(cls) or manual.has_public_constructor(cls)) and inspect.isfunction(cls.__init__):
        facts += call_facts(cls.__init__)
    yield name, facts
    hidden = manual.internal_members(cls) if cls.__module__.startswith("raftkv.client") else set()
    owners = [base for base in cls.__mro__ if base.__module__.startswith("raftkv.")]
    for member in {member for owner in owners for member, _ in manual.own_stubs(owner)}:
        if member in manual.PROTOCOLS | FURTHER_PROTOCOLS:
            yield f"{name}.{member}", []
        elif not member.startswith("_") and member not in hidden:
            found = getattr(cls, member, None)
            yield f"{name}.{member}", call_facts(found) if callable(found) else ["is an attribute"]


def named_parts(name: str, target, manual) -> Parts:
    if inspect.ismodule(target):
        for member in target.__all__:
            yield from named_parts(f"{name}.{member}", getattr(target, member), manual)
    elif inspect.isclass(target):
        yield from class_parts(name, target, manual)
    else:
        yield name, call_facts(target) if inspect.isfunction(target) else []


def python_parts() -> Parts:
    sys.path.insert(0, str(Path(raftkv.__file__).parents[1] / "docs" / "site"))
    manual = pkgutil.resolve_name("signatures")
    for module in (raftkv, raftkv.aio):
        yield f"import {module.__name__}", [f"gives {name}" for name in module.__all__ if hasattr(module, name)]
    fixtures = vars(pkgutil.resolve_name("raftkv.testing.fixtures"))
    yield "pytest", [f"has the fixture {name}" for name in fixtures if name.startswith("raftkv_")]
    listed = [name for subject, names in manual.api_subjects().items() if subject != "adapters" for name in names]
    for name in (*listed, *manual.further_errors()):
        yield from named_parts(name, pkgutil.resolve_name(name), manual)
    for names in getattr(manual, "RETURNED_TYPES", {}).values():  # 0.11 documents these, but does not export them.
        for name in names:
            cls = pkgutil.resolve_name(f"raftkv.client.{name}")
            module = "raftkv.aio" if cls.__name__.startswith("Async") else "raftkv"
            yield from named_parts(f"{module}.{cls.__name__}", cls, manual)


def flag_facts(flag: click.Option) -> Iterator[str]:
    for name in (*flag.opts, *flag.secondary_opts):
        yield f"takes {name}" if flag.is_flag else f"takes {name} VALUE"
        yield from (f"takes {name} {choice}" for choice in getattr(flag.type, "choices", ()))
        if flag.multiple:
            yield f"takes {name} several times"
    if flag.envvar:
        yield f"reads ${flag.envvar}"
    if flag.required:
        yield NEEDS + flag.opts[0]


def argument_facts(argument: click.Argument, position: int) -> Iterator[str]:
    yield f"takes argument {position}"
    if argument.nargs < 0:
        yield "takes further arguments"
    if argument.required:
        yield f"{NEEDS}argument {position}"


def abbreviation_facts(ctx: click.Context, name: str) -> Iterator[str]:
    """A new command can make the abbreviation of an old one ambiguous."""
    for length in range(1, len(name)):
        with suppress(click.UsageError):
            if ctx.command.resolve_command(ctx, [name[:length]])[0] == name:
                yield f"is abbreviated as {name[:length]}"


def command_parts(command: click.Command, name: str, parent: click.Context | None = None) -> Parts:
    ctx = click.Context(command, parent, name, **command.context_settings)
    facts = list(abbreviation_facts(parent, name)) if parent else []
    parameters = command.get_params(ctx)
    facts += [fact for one in parameters if isinstance(one, click.Option) for fact in flag_facts(one)]
    for position, argument in enumerate((one for one in parameters if isinstance(one, click.Argument)), start=1):
        facts += argument_facts(argument, position)
    yield ctx.command_path, facts
    if isinstance(command, click.Group):
        for below in command.list_commands(ctx):
            yield from command_parts(command.get_command(ctx, below), below, ctx)


def message_parts(messages, enums) -> Parts:
    for enum in enums:
        yield enum.full_name, [f"has {one.name} = {one.number}" for one in enum.values]
    for message in messages:
        yield message.full_name, [field_fact(field) for field in message.fields]
        yield from message_parts(message.nested_types, message.enum_types)


def field_fact(field) -> str:
    kind = field.message_type.name if field.message_type else field.type
    return f"has {'repeated ' if field.is_repeated else ''}{field.name} = {field.number} of type {kind}"


def protocol_parts() -> Parts:
    for service in methods().values():
        for one in service.values():
            request = f"takes {'a stream of ' if one.client_streaming else ''}{one.request_type.__name__}"
            response = f"returns {'a stream of ' if one.server_streaming else ''}{one.response_type.__name__}"
            yield one.path, [request, response]
    for module in pkgutil.iter_modules(raftkv.pb.__path__, "raftkv.pb."):
        if module.name.endswith("_pb2"):
            file = pkgutil.resolve_name(module.name).DESCRIPTOR
            yield from message_parts(file.message_types_by_name.values(), file.enum_types_by_name.values())


if __name__ == "__main__":
    json.dump(dict([*python_parts(), *command_parts(cli, "raftkv"), *protocol_parts()]), sys.stdout)
