"""Prints the public interface of a version as JSON: its Python API, commands, exit codes, protocols and alerts.

`promise.py` describes the format. The version's own manual decides what is public, so a name that leaves today's manual
is still compared. The frameworks define the signatures of the adapters.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import json
import pkgutil
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import cache
from pathlib import Path

import click
import yaml

import raftkv
import raftkv.pb
from raftkv.cli.exits import Exit
from raftkv.cli.main import cli
from raftkv.diagnosis.doctor.finding import Level
from raftkv.pb.services import methods

ROOT = Path(raftkv.__file__).parents[1]
NEEDS = "needs "
FURTHER_PROTOCOLS = {"__aiter__", "__await__", "__bool__", "__index__", "__lt__", "__gt__"}

Parts = Iterator[tuple[str, list[str]]]


@cache
def own_manual():
    """Return the module that writes the version's page of signatures."""
    sys.path.insert(0, str(ROOT / "docs" / "site"))
    return pkgutil.resolve_name("signatures")


@cache
def aliases() -> dict[str, str]:
    return dict(line.split(" = ", 1) for line in own_manual().aliases().values())


def alternatives(annotation: str) -> set[str]:
    """Split a union, also within aliases and `Literal`. Modules are left out, so that a type may move."""
    match node := ast.parse(re.sub(r"\b(?:[a-z_]+\.)+(?=[A-Z])", "", annotation), mode="eval").body:
        case ast.BinOp(left, ast.BitOr(), right):
            return alternatives(ast.unparse(left)) | alternatives(ast.unparse(right))
        case ast.Name(name) if name in aliases():
            return alternatives(aliases()[name])
        case ast.Subscript(ast.Name("Literal"), ast.Tuple(choices)):
            return {f"Literal[{ast.unparse(choice)}]" for choice in choices}
        case ast.Subscript(ast.Name("Final"), inner):
            return alternatives(ast.unparse(inner))
    return {ast.unparse(node)}


def type_text(annotation: str) -> str:
    return " | ".join(sorted(alternatives(annotation)))


def default_facts(name: str, value: object) -> list[str]:
    """Other objects have no text that is the same in two processes."""
    if isinstance(value, float):
        return [f"has the default {name}={value:.15g}"]
    if isinstance(value, int | str | bytes | tuple | None):
        return [f"has the default {name}={value}"]
    return [f"has the default {name}={value.name}"] if isinstance(value, Enum) else []


def call_facts(function, hidden=frozenset()) -> list[str]:
    """`hidden` are parameters that are internal, unless the caller must pass them."""
    facts = ["is awaited" if inspect.iscoroutinefunction(function) else "is called"]
    signature = inspect.signature(function)
    if isinstance(signature.return_annotation, str):
        facts.append(f"returns {type_text(signature.return_annotation)}")
    parameters = [one for one in signature.parameters.values() if one.name not in ("self", "cls")]
    for position, one in enumerate(parameters, start=1):
        if one.name in hidden and one.default is not one.empty:
            continue
        if isinstance(one.annotation, str):
            facts += [f"accepts {kind} for {one.name}" for kind in sorted(alternatives(one.annotation))]
        if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            facts.append("takes any keyword" if one.kind is one.VAR_KEYWORD else f"takes any from position {position}")
            continue
        if one.kind is not one.POSITIONAL_ONLY:
            facts.append(f"takes {one.name}=")
        if one.kind is not one.KEYWORD_ONLY:
            facts.append(f"takes {one.name} at position {position}")
        if one.default is one.empty:
            facts.append(NEEDS + one.name)
        else:
            facts += default_facts(one.name, one.default)
    return facts


def attribute_facts(stub: str) -> list[str]:
    annotation = stub.partition("\n")[0].partition(" = ")[0].partition(": ")[2]
    return ["is an attribute", *([f"has the type {type_text(annotation)}"] if annotation else [])]


def class_parts(name: str, cls: type, manual) -> Parts:
    hidden = manual.hidden_members(cls)
    if issubclass(cls, Enum):
        yield name, [f"has {one.name} = {one.value!r}" for one in cls if one.name not in hidden]
        return
    is_error = issubclass(cls, BaseException)
    facts = [f"is caught as {base.__name__}" for base in cls.__mro__ if is_error]
    if hasattr(cls, "_fields"):
        facts.append(f"unpacks as {', '.join(cls._fields)}")
    fields = {field.name for field in dataclasses.fields(cls)} if dataclasses.is_dataclass(cls) else set()
    shows_fields = any(not field.startswith("_") for field in fields - hidden)
    if (shows_fields or manual.has_public_constructor(cls)) and inspect.isfunction(cls.__init__):
        facts += call_facts(cls.__init__, hidden)
    yield name, facts
    owners = [base for base in reversed(cls.__mro__) if base.__module__.startswith("raftkv.")]
    for member, stub in {member: stub for owner in owners for member, stub in manual.own_stubs(owner)}.items():
        if member in manual.PROTOCOLS | FURTHER_PROTOCOLS:
            yield f"{name}.{member}", []
        elif not member.startswith("_") and member not in hidden:
            found = getattr(cls, member, None)
            yield f"{name}.{member}", call_facts(found) if callable(found) else attribute_facts(stub)


def named_parts(name: str, target, manual) -> Parts:
    if inspect.ismodule(target):
        for member in manual.public_names(target):
            yield from named_parts(f"{name}.{member}", getattr(target, member), manual)
    elif inspect.isclass(target) and target.__module__.startswith("raftkv."):
        yield from class_parts(name, target, manual)
    else:
        yield name, call_facts(target) if inspect.isfunction(target) else []


def python_parts() -> Parts:
    manual = own_manual()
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
    if (
        isinstance(flag.show_default, str) and flag.show_default[0].isdigit()
    ):  # The command applies this default itself.
        yield from default_facts(flag.opts[0], flag.show_default)
    elif flag.default and not isinstance(flag.default, Enum):  # click's marker for no default is a member of an enum.
        yield from default_facts(flag.opts[0], flag.default)
    else:
        yield f"leaves {flag.opts[0]} unset or off by default"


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


def exit_parts() -> Parts:
    for name, codes in (("the set of exit codes", Exit), ("the set of the doctor's exit codes", Level)):
        yield name, [f"has {code.name} = {code.value}" for code in codes]


def alert_parts() -> Parts:
    """Alertmanager routes and silences by names and labels."""
    (file,) = (*ROOT.glob("raftkv/install/monitoring/rules.yml"), *ROOT.glob("cluster/monitoring/rules.yml"))
    for group in yaml.safe_load(file.read_text())["groups"]:
        for name in {rule["alert"] for rule in group["rules"] if "alert" in rule}:
            rules = [rule for rule in group["rules"] if rule.get("alert") == name]
            labels = {label for rule in rules for label in rule.get("labels", {}).items()}
            yield f"the alert {name}", [f'has {label}="{value}"' for label, value in labels]


if __name__ == "__main__":
    parts = [*python_parts(), *command_parts(cli, "raftkv"), *exit_parts(), *protocol_parts(), *alert_parts()]
    json.dump(dict(parts), sys.stdout)
