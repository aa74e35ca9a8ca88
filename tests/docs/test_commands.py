"""The manual and the program have the same commands and flags, with the same defaults."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from raftkv.cli.serve.etcd_flags import names_by_reason
from tests.docs.cli import all_commands, context_of, flags_of, follow, subcommands
from tests.docs.page import ROOT, Page, pages

SERVE = Page(ROOT / "docs/reference/serve.md")
COMMANDS = Page(ROOT / "docs/reference/commands.md")
FLAG = re.compile(r"(?<![\w-])--[a-z][\w-]*")
UNITS = {"KiB": 1024, "MiB": 1024**2, "GiB": 1024**3}
"""Flags count in the base units; these are the others."""


def lines_of_shell(page: Page) -> Iterator[tuple[int, str]]:
    """Code in the text, and lines of shell with their continuation lines."""
    yield from page.code_spans
    for block in page.blocks:
        if block.language not in ("sh", "console"):
            continue
        text = ""
        for number, line in enumerate(block.lines, block.line + 1):
            if block.language == "sh" or text or line.startswith("$ "):
                text += line.removeprefix("$ ")
                if not text.endswith("\\"):
                    yield number, text
                    text = ""
                text = text.removesuffix("\\")


def unknown_commands(page: Page) -> list[str]:
    """Commands and flags that do not exist. Each flag in a table must belong to some command."""
    flags = {name for ctx in all_commands() for name in flags_of(ctx)}
    wrong = [f"{page.name}:{line}: {what}" for line, code in lines_of_shell(page) for what in follow(code)[1]]
    tables = [(line, cells[0]) for line, cells in page.table_rows if cells[0].startswith("`--")]
    strange = [(line, name) for line, cell in tables for name in FLAG.findall(cell) if name not in flags]
    return wrong + [f"{page.name}:{line}: no command has a flag {name}" for line, name in strange]


@pytest.mark.long
@pytest.mark.parametrize("page", pages(), ids=lambda page: page.name)
def test_a_page_names_only_existing_commands_and_flags(page: Page) -> None:
    wrong = unknown_commands(page)

    assert not wrong, "\n".join(wrong)


@pytest.mark.long
def test_the_manual_describes_every_command() -> None:
    named = {ctx.command_path for _, code in lines_of_shell(COMMANDS) for ctx in follow(code)[0]}
    wanted = subcommands(context_of()).values()

    missing = sorted(
        ctx.command_path for ctx in wanted if not any(f"{path} ".startswith(f"{ctx.command_path} ") for path in named)
    )

    assert not missing, f"no page tells of {', '.join(missing)}"


def documented_defaults(page: Page) -> dict[str, str]:
    """Flags in the first column of a table, with the default in the second: one for all of them, or one for each."""
    found: dict[str, str] = {}
    has_defaults = False
    for _, cells in page.table_rows:
        if cells[0].startswith("flag"):
            has_defaults = cells[1:2] == ["default"]
        names = FLAG.findall(cells[0]) if has_defaults and re.match(r"`-", cells[0]) else []
        defaults = cells[1].split(", ") if len(cells) > 1 else [""]
        if len(defaults) != len(names):
            defaults = [", ".join(defaults)] * len(names)
        found |= dict(zip(names, defaults, strict=True))
    return found


def default_of(option: click.Option) -> object:
    """The default of a flag, or None if it has none or computes it when the command runs."""
    default = option.default
    if isinstance(default, tuple | list) and len(default) == 1:  # The flag can be repeated.
        (default,) = default
    return default if isinstance(default, bool | int | str) and default != "" else None


def says(text: str, option: click.Option) -> bool:
    """Whether a documented default is that of the program. If the program has none, any description is allowed."""
    default, plain = default_of(option), text.strip().strip("`")
    if isinstance(default, bool):
        return plain == ("on" if default else "off")
    if isinstance(default, int):
        number, _, unit = plain.replace(",", "").partition(" ")
        return bool(re.fullmatch(r"\d+(\.\d+)?", number)) and float(number) * UNITS.get(unit, 1) == default
    if default is not None:
        return plain == default
    return plain == option.show_default or not re.search(r"`|^\d", text)


def wrong_anywhere(page: Page) -> list[str]:
    """Documented defaults that no command has for a flag of that name."""
    options = [flags_of(ctx) for ctx in all_commands()]
    return [
        f"{page.name}: {name} is {text!r} for no command"
        for name, text in documented_defaults(page).items()
        if (known := [flags[name] for flags in options if name in flags])
        and not any(default_of(option) is None or says(text, option) for option in known)
    ]


def wrong_for_serve(page: Page) -> list[str]:
    """Flags of `raftkv serve` that are missing in the page's tables, or have other defaults there."""
    options = flags_of(next(ctx for ctx in all_commands() if ctx.info_name == "serve"))
    told = documented_defaults(page)
    names = {
        id(option): option.opts for option in options.values() if not option.hidden and "--help" not in option.opts
    }
    missing = [f"{names[0]} is missing" for names in names.values() if not told.keys() & set(names)]
    return missing + [
        f"{name} is {options[name].default!r}, not {text!r}"
        for name, text in told.items()
        if name in options and not says(text, options[name])
    ]


@pytest.mark.long
@pytest.mark.parametrize("page", pages(), ids=lambda page: page.name)
def test_documented_defaults_are_those_of_the_commands(page: Page) -> None:
    wrong = wrong_anywhere(page)

    assert not wrong, "\n".join(wrong)


def test_the_manual_lists_every_flag_of_serve_with_its_default() -> None:
    wrong = wrong_for_serve(SERVE)

    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("refused", [False, True])
def test_the_manual_lists_the_etcd_flags_that_the_program_ignores(refused: bool) -> None:
    rows = [cells for _, cells in SERVE.table_rows]

    missing = [
        f"| {names} | {reason} |"
        for reason, flags in names_by_reason(refused=refused).items()
        if [names := ", ".join(f"`--{flag}`" for flag in flags), reason] not in rows
    ]

    assert not missing, "\n".join(["docs/reference/serve.md lacks", *missing])


def test_outdated_commands_flags_and_defaults_are_found(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    path.write_text(
        "`raftkv get a --prefix`, `raftkv member add|gone`, `raftkv gone`, `raftkv -w json get --gone`, `raftkv lock a ls --all`\n"
        "```sh\nsudo .venv/bin/raftkv serve --name n1 \\\n    --gone\n```\n"
        "| flag | default |\n|---|---|\n| `--heartbeat-interval` | 60 ms |\n| `--max-request-bytes`, `--log-level` | 1.5 MiB, `info` |\n| `--gone` | |\n"
    )

    unknown = [line.removeprefix("page.md:") for line in unknown_commands(Page(path))]
    defaults = [line for line in wrong_for_serve(Page(path)) if "missing" not in line]

    assert unknown == [
        "1: raftkv member has no command gone",
        "1: raftkv has no command gone",
        "1: raftkv get has no flag --gone",
        "1: raftkv lock has no flag --all",
        "4: raftkv serve has no flag --gone",
        "10: no command has a flag --gone",
    ]
    assert defaults == ["--heartbeat-interval is 50, not '60 ms'"]
    assert wrong_anywhere(Page(path)) == ["page.md: --heartbeat-interval is '60 ms' for no command"]
