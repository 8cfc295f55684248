"""Runs ``minuteman vips`` on files in a directory."""

from typing import Any

from tests.support.waiting import PATIENCE_SECONDS

OLD = "-A -t 11.0.0.9:80 -s rr\n-a -t 11.0.0.9:80 -r 10.0.0.9:80 -m -w 1\n"


class Vips:
    """The verbs on files in a directory of the test's."""

    def __init__(self, cli: Any) -> None:
        self.cli = cli

    def __call__(self, verb: str, *words: str, expect: int = 0, **files: str) -> Any:
        sources = [f"--source=file:{self.cli.file(f'{name}.toml', text)}" for name, text in files.items()]
        patience = () if "--timeout" in words else ("--timeout", f"{PATIENCE_SECONDS:g}")
        return self.cli(verb, *sources, *patience, *words, group="vips", expect=expect)
