"""Command groups with lazy loading, help sections and suggestions for typos."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem


class VerbGroup(click.Group):
    """A group that suggests a correction for an unknown verb, and runs ``default_verb``, if set, when none is given."""

    def __init__(self, *args: Any, default_verb: str = "", **extra: Any) -> None:
        super().__init__(*args, **extra)
        self._default_verb = default_verb

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Insert the default verb if none is given, except during shell completion."""
        if self._default_verb and not ctx.resilient_parsing and (not args or self._is_unknown_option(ctx, args[0])):
            args = [self._default_verb, *args]
        return super().parse_args(ctx, args)

    def _is_unknown_option(self, ctx: click.Context, word: str) -> bool:
        own = {name for parameter in self.get_params(ctx) for name in (*parameter.opts, *parameter.secondary_opts)}
        return word.startswith("-") and word.partition("=")[0] not in own

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand as error:
            suggestion = self.suggestion(ctx, args)
            hint = f"{error.message} Did you mean '{ctx.command_path} {suggestion}'?" if suggestion else error.message
            raise click.NoSuchCommand(error.command_name, hint, ctx=ctx) from None

    def suggestion(self, ctx: click.Context, args: Sequence[str]) -> str | None:
        """A correction for arguments that start with an unknown verb."""
        from pyminuteman.parsing.fields import closest  # noqa: PLC0415 - only for errors

        return closest(args[0], self.list_commands(ctx))


class TargetGroup(VerbGroup):
    """A group with the verbs ``node`` and ``backend``; an unknown verb is probably a target's name."""

    def suggestion(self, ctx: click.Context, args: Sequence[str]) -> str | None:
        """Suggest ``node web1`` for ``web1``, and ``backend 10.0.0.5:80`` for ``10.0.0.5:80``."""
        import shlex  # noqa: PLC0415 - only for errors

        if len(args) > 1 and not args[1].startswith("-"):  # "nodes web1"
            return super().suggestion(ctx, args)
        return f"{'backend' if ':' in args[0] else 'node'} {shlex.quote(args[0])}"


class LazyGroup(VerbGroup):
    """A group whose commands live in modules that are imported when they are called.

    Args:
        table: Each command's module, and the help line shown without importing it. The module defines ``NAME_command``
            (dashes as underscores) or ``group``.
        sections: Command names by help section; by default one section with all.
    """

    def __init__(
        self,
        *args: Any,
        table: Mapping[str, tuple[str, str]],
        sections: Mapping[str, Iterable[str]] | None = None,
        **extra: Any,
    ) -> None:
        super().__init__(*args, **extra)
        self._table = table
        self._sections = sections or {"Commands": table}

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        return list(self._table)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002 - click's signature
        if cmd_name not in self._table:
            return None
        module = import_module(self._table[cmd_name][0])
        command = getattr(module, f"{cmd_name.replace('-', '_')}_command", None) or module.group
        return command if isinstance(command, click.Command) else None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002 - click's signature
        """List the commands without importing them."""
        widest = max(map(len, self._table))
        for title, names in self._sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(widest), self._table[name][1]) for name in names])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem[Any]]:
        """Complete from the table: click would import every verb for its help."""
        from click.shell_completion import CompletionItem  # noqa: PLC0415 - only for shells

        verbs = [CompletionItem(name, help=text) for name, (_, text) in self._table.items() if name.startswith(incomplete)]
        return verbs + click.Command.shell_complete(self, ctx, incomplete)
