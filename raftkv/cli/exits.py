"""Exit codes of commands, and the exceptions that end a command.

Commands have the same exit codes as etcdctl, for example 128 (`ExitBadArgs`) for wrong arguments. USAGE, INTERRUPTED
and BROKEN_PIPE follow the conventions of shells.
"""

from __future__ import annotations

from enum import IntEnum

import click


class Exit(IntEnum):
    """The exit code of a command."""

    OK = 0
    FAILED = 1
    USAGE = 2  # A flag or its value is invalid.
    INVALID_INPUT = 3  # The input, such as a transaction on stdin, is invalid.
    NOT_SUPPORTED = 4  # The command does not support the output format.
    CANCELED = 5  # The server ended a watch.
    BAD_ARGUMENTS = 128  # Arguments are missing, surplus or contradictory.
    INTERRUPTED = 130
    BROKEN_PIPE = 141


class Failure(click.ClickException):
    """Ends the command with the line `Error: <message>` on stderr and the given exit code."""

    def __init__(self, message: str, code: Exit = Exit.FAILED) -> None:
        super().__init__(message)
        self.code = code

    @property
    def exit_code(self) -> int:  # type: ignore[override]  # click has a class attribute here.
        return int(self.code)


class AlreadyReported(Exception):
    """Ends the command with exit code 1 after the error has been written to stderr."""


def bad_arguments(message: str) -> Failure:
    """Return the error for missing, surplus or contradicting arguments."""
    return Failure(message, Exit.BAD_ARGUMENTS)


def unsupported_format(write_out: str) -> Failure:
    """Return the error for an output format that a command does not support."""
    return Failure(f"{write_out} not supported as output format", Exit.NOT_SUPPORTED)
