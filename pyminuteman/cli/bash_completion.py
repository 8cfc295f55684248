"""Completion for bash, which splits ``10.0.0.5:80`` into three words and replaces only the last of them."""

import os
import re
from typing import Any

from click.shell_completion import BashComplete, CompletionItem, add_completion_class, split_arg_string

_COLONS = re.compile(r":+")


class ColonComplete(BashComplete):
    """Bash completion that rejoins words split at colons (``COMP_WORDBREAKS``)."""

    _typed = ""
    """The prefix of the current word that bash does not replace."""

    def get_completion_args(self) -> tuple[list[str], str]:
        pieces = os.environ["COMP_WORDS"].split("\n")
        at = int(os.environ["COMP_CWORD"])
        if len(pieces) <= at or not any(map(_COLONS.fullmatch, pieces[: at + 1])):
            return super().get_completion_args()
        words: list[str] = []
        is_split = False
        for piece in pieces[1 : at + 1]:
            if words and (is_split or _COLONS.fullmatch(piece)):
                words[-1] += piece
            else:
                words.append(piece)
            is_split = _COLONS.fullmatch(piece) is not None
        self._typed = words[-1][: words[-1].rfind(":") + 1]
        return [" ".join(split_arg_string(word)) for word in words[:-1]], words[-1]

    def format_completion(self, item: CompletionItem[Any]) -> str:
        item.value = str(item.value).removeprefix(self._typed)
        return super().format_completion(item)


def register() -> None:
    """Replace click's bash completion."""
    add_completion_class(ColonComplete)
