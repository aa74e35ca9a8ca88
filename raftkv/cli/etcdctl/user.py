"""`raftkv user add|delete|get|list|passwd|grant-role|revoke-role`: manages users and their roles."""

from __future__ import annotations

import sys

import click

from raftkv.cli.answers import show_text
from raftkv.cli.clients import caller_of
from raftkv.cli.exits import bad_arguments
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Flag, Settings, flag
from raftkv.cli.text_input import NOT_UTF8, as_text, bad_line
from raftkv.net.credentials import secret_text
from raftkv.pb import paths

EXAMPLES = """
raftkv user add bob                    ask for a password
raftkv user grant-role bob readers
raftkv user get bob --detail
"""

user = LazyGroup(
    "user",
    help="Manage users and their roles.",
    examples=EXAMPLES,
)

INTERACTIVE = click.option(
    "--interactive",
    cls=Flag,
    default=True,
    show_default=True,
    help="Ask for the password on the terminal. With --interactive=false, the password is read from the first "
    "line of stdin.",
)


@user.subcommand("add", "Add a user.", examples="raftkv user add bob\nraftkv user add backup --no-password\n")
@positional_args("NAME[:PASSWORD]", "user add command requires user name as its argument")
@INTERACTIVE
@flag(
    "--no-password",
    help="Create a user without a password, who can only log in with a client certificate for the user name.",
)
@click.option(
    "--new-user-password",
    default="",
    metavar="PASSWORD",
    help="Password of the new user; if it is not given, the command asks for it.",
)
def add(
    settings: Settings, arguments: tuple[str, ...], interactive: bool, no_password: bool, new_user_password: str
) -> None:
    """Add a user. A new user has no roles, and therefore no permissions."""
    name, colon, password = arguments[0].partition(":")
    if colon and not name:
        raise bad_arguments("empty user name is not allowed")
    if not no_password:
        password = new_user_password or password or new_password(name, interactive=interactive)
    password, options = secret_text(password, "the password"), {"no_password": no_password}
    if not password and not no_password:  # etcd would accept it.
        raise bad_arguments("the password is empty, so no user was added; allowed: a password, or --no-password")
    show_text(settings, paths.USER_ADD, f"User {name} created\n", name=name, password=password, options=options)


@user.subcommand("delete", "Delete a user, and end all logins of that user.", examples="raftkv user delete bob\n")
@positional_args("NAME", "user delete command requires user name as its argument")
def delete(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Delete a user. All logins of the user end at once on all members."""
    show_text(settings, paths.USER_DELETE, f"User {arguments[0]} deleted\n", name=arguments[0])


@user.subcommand("get", "Show a user's roles.", examples="raftkv user get bob\nraftkv user get bob --detail\n")
@positional_args("NAME", "user get command requires user name as its argument")
@flag("--detail", help="Also show the permissions of the user's roles.")
def get(settings: Settings, arguments: tuple[str, ...], detail: bool) -> None:
    """Show a user's roles."""
    from raftkv.cli.etcdctl.role import described
    from raftkv.cli.printers.users import answer_printer

    show = answer_printer(settings)
    with caller_of(settings) as caller:
        answer = caller.call(paths.USER_GET, name=arguments[0])
        text = f"User: {arguments[0]}\n"
        if not detail:
            show(text + "".join(["Roles:", *(f" {role}" for role in answer.roles)]) + "\n", answer)
            return
        show(text, answer)
        for role in answer.roles:
            found = caller.call(paths.ROLE_GET, role=role)
            show("\n" + described(role, found.perm), found)


@user.subcommand("list", "List users.", examples="raftkv user list\n")
@positional_args("", "user list command requires no arguments")
def list_users(settings: Settings) -> None:
    """List the users."""
    show_text(settings, paths.USER_LIST, lambda answer: "".join(f"{name}\n" for name in answer.users))


@user.subcommand("passwd", "Change a user's password.", examples="raftkv user passwd bob\n")
@positional_args("NAME", "user passwd command requires user name as its argument")
@INTERACTIVE
def passwd(settings: Settings, arguments: tuple[str, ...], interactive: bool) -> None:
    """Change the password of a user, who must then log in again everywhere."""
    password = secret_text(new_password(arguments[0], interactive=interactive), "the password")
    if not password:  # etcd would accept it.
        raise bad_arguments("the password is empty, so it was not changed; allowed: a first line with a password")
    show_text(settings, paths.USER_CHANGE_PASSWORD, "Password updated\n", name=arguments[0], password=password)


@user.subcommand("grant-role", "Grant a role to a user.", examples="raftkv user grant-role bob readers\n")
@positional_args("NAME ROLE", "user grant command requires user name and role name as its argument")
def grant_role(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Grant a role to a user. The role root has all permissions."""
    name, role = arguments
    show_text(settings, paths.USER_GRANT_ROLE, f"Role {role} is granted to user {name}\n", user=name, role=role)


@user.subcommand("revoke-role", "Revoke a role from a user.", examples="raftkv user revoke-role bob readers\n")
@positional_args("NAME ROLE", "user revoke-role requires user name and role name as its argument")
def revoke_role(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Revoke a role from a user. If a watch of this user needs the revoked role, the watch ends."""
    name, role = arguments
    show_text(settings, paths.USER_REVOKE_ROLE, f"Role {role} is revoked from user {name}\n", name=name, role=role)


def new_password(name: str, *, interactive: bool) -> str:
    """Ask for a new password twice, or read it from the first line of stdin.

    Raises:
        Failure: the two passwords differ.
    """
    if not interactive:
        text = as_text(sys.stdin.buffer)
        password = text.readline().removesuffix("\n")
        text.detach()  # Otherwise, stdin would be closed.
        if bad_line(password):
            raise bad_arguments(f"the password {NOT_UTF8}")
        return password
    if not sys.stdin.isatty():
        raise bad_arguments(
            f"there is no terminal to ask for a password of {name}; use --interactive=false, with the password on standard input"
        )
    first: str = click.prompt(f"Password of {name}", hide_input=True, err=True)
    again: str = click.prompt(f"Type password of {name} again for confirmation", hide_input=True, err=True)
    if first != again:
        raise bad_arguments("given passwords are different")
    return first
