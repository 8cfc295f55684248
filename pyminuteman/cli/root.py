"""The top-level command, which turns errors into one line and an exit code."""

import os
import sys
from collections.abc import Sequence
from typing import Any

import click

from pyminuteman.cli import GROUPS, SECTIONS, exit_codes, version_text
from pyminuteman.cli.application import Application
from pyminuteman.cli.groups import LazyGroup
from pyminuteman.cli.terminal import err
from pyminuteman.errors import MinutemanError
from pyminuteman.ipvs import NoSuchService


class _Root(LazyGroup):
    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,
        **extra: Any,
    ) -> Any:
        """Use a verb's return value as the exit code; usage errors give 2 in both modes."""
        for stream in (sys.stdout, sys.stderr):
            # Whatever the locale: an odd character in a name is shown as an escape, not as a traceback.
            if hasattr(stream, "reconfigure"):
                stream.reconfigure(errors="backslashreplace")
        if "_MINUTEMAN_COMPLETE" in os.environ:
            from pyminuteman.cli.bash_completion import register  # noqa: PLC0415 - only when a shell asks

            register()
        try:
            code = super().main(args, prog_name, complete_var, standalone_mode=False, **extra)
        except click.ClickException as error:
            error.show()
            code = error.exit_code
        except click.Abort:
            code = exit_codes.INTERRUPTED
        code = code if isinstance(code, int) else exit_codes.OK
        if standalone_mode:
            sys.exit(code)
        return code

    def invoke(self, ctx: click.Context) -> Any:
        """Run the verb and handle errors here, before click's ``main`` intercepts broken pipes and interrupts."""
        try:
            code = super().invoke(ctx)
            sys.stdout.flush()
        except KeyboardInterrupt:
            code = exit_codes.INTERRUPTED
        except BrokenPipeError:
            # The reader has gone (| head). Keep the flush at exit from failing again.
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
            code = exit_codes.BROKEN_PIPE
        except (MinutemanError, OSError) as error:
            _explain(error, verbose=isinstance(ctx.obj, Application) and ctx.obj.verbose)
            code = exit_codes.code_for(error)
        return code


def _explain(error: BaseException, *, verbose: bool) -> None:
    # ESRCH reads "No such process", which misleads a user who mistyped a port.
    text = f"{error.operation}: {error.hint}" if isinstance(error, NoSuchService) else str(error)
    err(f"minuteman: {text}")
    seen: set[int] = {id(error)}
    cause = error.__cause__ or error.__context__
    while verbose and cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        err(f"  because of {type(cause).__name__}: {cause}")
        cause = cause.__cause__ or cause.__context__


def _version(ctx: click.Context, _parameter: click.Parameter, value: bool) -> None:
    if value and not ctx.resilient_parsing:
        click.echo(version_text())
        ctx.exit()


@click.group(
    cls=_Root,
    table=GROUPS,
    sections=SECTIONS,
    epilog=exit_codes.HELP,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option("--version", is_flag=True, is_eager=True, expose_value=False, callback=_version, help="Show the version.")
@click.option("-v", "--verbose", is_flag=True, help="Show the causes of an error.")
@click.option(
    "--no-color",
    is_flag=True,
    help="Turn colour off, as NO_COLOR=1 or TERM=dumb does. CLICOLOR_FORCE=1 turns it on in a pipe.",
)
@click.pass_context
def root(ctx: click.Context, *, verbose: bool, no_color: bool) -> None:
    """Load balancing without a load balancer.

    Data goes to standard output, messages to standard error. With -o json, a command prints only JSON. That has "version": 1,
    within which fields may be added, but are never removed.

    A command asks before it removes a service from the kernel, or leaves a VIP without backends. Without a terminal it changes
    nothing and exits with 2, so pass --yes in scripts.
    """
    application = ctx.ensure_object(Application)
    application.verbose, application.no_color = verbose, no_color
