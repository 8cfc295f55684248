"""Print docs/reference/command-line.md: every verb with its arguments and options, from the commands themselves.

Usage: python tools/cli_reference.py > docs/reference/command-line.md. A test holds the page to this.
"""

import re
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import click

ROOT: Final = Path(__file__).resolve().parents[1]
_HEAD: Final = """# Every verb and option

Run `minuteman COMMAND --help`, which also has examples, or look the command up here. `tools/cli_reference.py` writes this
page from the help texts.

## Manual pages and shell completion

The Debian package installs both. In a checkout, `python tools/make_manual.py DIRECTORY` generates them. You can also
enable completion directly:

```sh
eval "$(_MINUTEMAN_COMPLETE=bash_source minuteman)"        # in ~/.bashrc
eval "$(_MINUTEMAN_COMPLETE=zsh_source minuteman)"         # in ~/.zshrc
_MINUTEMAN_COMPLETE=fish_source minuteman > ~/.config/fish/completions/minuteman.fish
```

## Options of several verbs
"""


def verbs(group: click.Group, context: click.Context) -> Iterator[tuple[click.Command, click.Context]]:
    """The commands below a group, and groups before what is in them, in the order of their help."""
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if command is None or command.hidden:
            continue
        own = click.Context(command, info_name=name, parent=context)
        yield command, own
        if isinstance(command, click.Group):
            yield from verbs(command, own)


class _Option(NamedTuple):
    """An option as the help has it: ``-o, --output``, ``[table|json]``, ``The output format.``, ``[default: table]``."""

    names: str
    value: str
    meaning: str
    limits: str

    @property
    def short(self) -> str:
        """Where it is described elsewhere: its first name, with the choices that there are."""
        return f"`{self.names.split(', ')[0]}{' ' + self.value if self.value.startswith('[') else ''}`"


def page() -> str:
    """The text of it."""
    from pyminuteman.cli.root import root  # noqa: PLC0415 - takes everything that commands need

    top = click.Context(root, info_name="minuteman", **root.context_settings)
    found = [(command, context, list(_options(command, context))) for command, context in ((root, top), *verbs(root, top))]
    count = Counter((option.names, option.meaning) for *_, options in found for option in options)
    common = {which for which, times in count.items() if times > 1}
    first = {(option.names, option.meaning): option for *_, options in reversed(found) for option in options}
    lines = [_HEAD, *_table(first[which] for which in count if which in common)]
    for command, context, options in found:
        lines += _section(command, context, options, common)
    return "\n".join([*lines, *_exit_codes(root)])


def _exit_codes(root: click.Group) -> Iterator[str]:
    yield from ("## Exit codes", "")
    for code, meaning in re.findall(r"(?m)^  (\d+) +(.+)$", root.epilog or ""):
        yield f"- **{code}**: {meaning}"
    yield ""


def _section(
    command: click.Command, context: click.Context, options: Sequence[_Option], common: Collection[tuple[str, str]]
) -> Iterator[str]:
    pieces = [] if isinstance(command, click.Group) else command.collect_usage_pieces(context)
    yield f"## `{' '.join([context.command_path, *(piece for piece in pieces if piece != '[OPTIONS]')])}`"
    yield ""
    yield " ".join((command.help or "").replace("\b", "").split())
    yield ""
    yield from _table(option for option in options if (option.names, option.meaning) not in common)
    if also := [option.short for option in options if (option.names, option.meaning) in common]:
        yield f"Also {', '.join(also)}."
        yield ""


def _table(options: Iterable[_Option]) -> Iterator[str]:
    rows = [f"| `{' '.join(filter(None, option[:2]))}` | {' '.join(filter(None, option[2:]))} |" for option in options]
    if rows:
        yield from ("| option | meaning |", "|---|---|", *rows, "")


def _options(command: click.Command, context: click.Context) -> Iterator[_Option]:
    """Not arguments, which the heading has, nor what every verb has."""
    for parameter in command.get_params(context):
        record = parameter.get_help_record(context)
        if record is None or not record[1] or "--help" in parameter.opts:
            continue
        option, text = (" ".join(part.split()).replace("|", "\\|") for part in record)
        named = re.fullmatch(r"((?:-[\w-]+(?:, | / )?)+) ?(.*)", option)
        meant = re.fullmatch(r"(.*?)(?: (\[[^\[]*\]))?", text)
        if named is None or meant is None:
            raise ValueError(option)
        yield _Option(named[1], named[2], meant[1], meant[2] or "")


if __name__ == "__main__":
    sys.path.insert(0, str(ROOT))
    sys.stdout.write(page())
