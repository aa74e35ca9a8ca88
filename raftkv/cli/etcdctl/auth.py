"""`raftkv auth enable|disable|status`: turns authentication on or off, or shows whether it is on."""

from __future__ import annotations

from raftkv.cli.answers import show_text
from raftkv.cli.clients import caller_of
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Settings
from raftkv.pb import paths

EXAMPLES = """
raftkv user add root
raftkv auth enable
raftkv --user root auth status
"""

auth = LazyGroup(
    "auth",
    help="Enable or disable authentication.",
    examples=EXAMPLES,
)


@auth.subcommand("enable", "Require a login for every request.", examples="raftkv auth enable\n")
@positional_args("", "auth enable command does not accept any arguments")
def enable(settings: Settings) -> None:
    """Require a login for every request. Create the user `root` first; it gets the role `root` if necessary."""
    from raftkv.cli.printers.users import answer_printer
    from raftkv.errors import ROLE_EXISTS, ROOT_ROLE_NOT_FOUND, RequestError

    show = answer_printer(settings)
    with caller_of(settings) as caller:
        try:
            answer = caller.call(paths.AUTH_ENABLE)
        except RequestError as error:
            if error.message != ROOT_ROLE_NOT_FOUND:
                raise
            try:
                # In etcd, the role `root` appears in the list of roles only after somebody has added it.
                caller.call(paths.ROLE_ADD, name="root")
            except RequestError as known:
                if known.message != ROLE_EXISTS:
                    raise
            caller.call(paths.USER_GRANT_ROLE, user="root", role="root")
            answer = caller.call(paths.AUTH_ENABLE)
    show("Authentication Enabled\n", answer)


@auth.subcommand("disable", "Allow every request without a login.", examples="raftkv --user root auth disable\n")
@positional_args("", "auth disable command does not accept any arguments")
def disable(settings: Settings) -> None:
    """Allow every request without a login. The users and roles are kept, but all current logins end."""
    show_text(settings, paths.AUTH_DISABLE, "Authentication Disabled\n")


@auth.subcommand("status", "Show whether authentication is enabled.", examples="raftkv auth status\n")
@positional_args("", "auth status command does not accept any arguments")
def status(settings: Settings) -> None:
    """Show whether authentication is enabled, and the auth revision, which counts changes to users and roles."""
    show_text(
        settings,
        paths.AUTH_STATUS,
        lambda answer: f"Authentication Status: {str(answer.enabled).lower()}\nAuthRevision: {answer.authRevision}\n",
    )
