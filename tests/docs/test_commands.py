"""Each command that a page has one type is there, with its options: in blocks as in the text."""

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from pyminuteman.cli.root import root
from tests.conftest import ROOT
from tests.support.documents import blocks
from tests.support.pages.all_pages import PAGES as DOCUMENTS

PAGES = [*DOCUMENTS, *sorted((ROOT / "examples").rglob("*.md")), *sorted((ROOT / "benchmarks").rglob("README.md"))]
TYPED = {
    "README.md": "packaging/pages_as_typed.py",
    "docs/store.md": "docs/test_store_guide.py",
    "docs/demo.md": "examples/test_demo.py",
    "docs/doctor.md": "support/pages/one_host.py",
    "docs/how-to/deploy-with-compose.md": "docs/test_compose.py",
    "docs/how-to/drain.md": "support/pages/one_host.py",
    "docs/how-to/install-as-a-service.md": "packaging/fresh_debian.py",
    "docs/how-to/run-in-a-container.md": "packaging/container_image.py",
    "docs/library.md": "docs/test_library_web_servers.py",
    "docs/reference/command-line.md": "support/pages/one_host.py",
    "docs/sources/consul.md": "docs/test_source_pages.py",
    "docs/sources/etcd.md": "sources/test_etcd.py",
    "docs/sources/kubernetes.md": "docs/test_kubernetes_page.py",
    "docs/sources/push.md": "support/pages/one_host.py",
    "docs/troubleshooting.md": "docs/test_troubleshooting.py",
    "docs/tutorial.md": "packaging/fresh_debian.py",
    "docs/web-page.md": "packaging/pages_as_typed.py",
    "docs/without-a-daemon.md": "support/pages/one_host.py",
    "examples/expose/haproxy/README.md": "examples/test_docker_examples.py",
}
"""Who carries out the commands of each page that has blocks of them."""
_CODE = re.compile(r"(?ms)^ *```(?:sh|console)$(.*?)^ *```$|^ {4}([^\n]+)$|`([^`]+)`")
_PROMPTS = {"$", "sudo"}


def commands(text: str) -> Iterator[list[str]]:
    """The words of each command of ours, whatever is around it."""
    for found in _CODE.finditer(text):
        for line in (found[1] or found[2] or found[3]).replace("\\\n", "").splitlines():
            words: list[str] = []
            for word in [*_words(line), ";"]:
                if set(word) <= set("();<>|&"):
                    if words and Path(words[0]).name in CHECKS:
                        yield words
                    words = []
                elif words or not (word in _PROMPTS or re.fullmatch(r"\w+#", word)):
                    words.append(word)


def _words(line: str) -> list[str]:
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        return list(lexer)
    except ValueError:  # a quote without its end: prose, or a text of several lines
        return []


def check_minuteman(words: list[str]) -> None:
    command: click.Command = root
    context = click.Context(root, info_name="minuteman", **root.context_settings)
    options = {"--help", "--version"}
    for word in words:
        options |= {name for parameter in command.params for name in (*parameter.opts, *parameter.secondary_opts)}
        if word == "--" or word.isupper():
            return
        if word.startswith("-"):
            assert word.partition("=")[0] in options, f"no option {word}"
        elif isinstance(command, click.Group):
            found = command.get_command(context, word)
            assert found, f"no verb {word}"
            command = found


def check_make(words: list[str]) -> None:
    recipes = dict(re.findall(r"(?m)^([a-z-]+):.*\n((?:\t.*\n)*)", (ROOT / "Makefile").read_text()))
    targets = [word for word in words if "=" not in word]
    assert set(targets) <= set(recipes)
    for options in (word.removeprefix("ARGS=") for word in words if word.startswith("ARGS=")):
        (program,) = re.findall(r"/python (\S.*) \$\(ARGS\)", recipes[targets[0]])
        check_python([*program.split(), *shlex.split(options)])


def check_python(words: list[str]) -> None:
    program = words[: 1 + (words[:1] == ["-m"])]
    if "".join(program[-1:]).startswith(("pyminuteman", "benchmarks", "tools", "examples", "tests")):
        done = subprocess.run([sys.executable, *program, "--help"], capture_output=True, text=True, check=True, cwd=ROOT)
        own = words[: words.index("--")] if "--" in words else words
        assert [word for word in own if word.startswith("--") and word not in re.findall(r"--[\w-]+", done.stdout)] == []


CHECKS = {"minuteman": check_minuteman, "make": check_make, "python": check_python, "python3": check_python}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_documented_commands_exist(page: Path) -> None:
    for program, *words in commands(page.read_text()):
        try:
            CHECKS[Path(program).name](words)
        except AssertionError as error:
            raise AssertionError(f"{program} {shlex.join(words)}: {error}") from error


def test_each_block_is_run_by_a_test() -> None:
    pages = {str(page.relative_to(ROOT)): page for page in PAGES if any(language == "sh" for _, language, *_ in blocks(page))}
    assert pages.keys() == TYPED.keys()
    assert [
        page
        for page, test in TYPED.items()
        if not re.search(rf'["/]{Path(page).stem}["./]', (ROOT / "tests" / test).read_text())
    ] == []


@pytest.mark.parametrize(
    "text",
    [
        "`minuteman drain nod web2`",
        "    minuteman status --al",
        "`make tests`",
        '`make demo ARGS="--stya"`',
        "```sh\nls && python benchmarks/start.py --run\n```",
    ],
)
def test_an_unknown_command_is_detected(text: str) -> None:
    ((program, *words),) = commands(text)
    with pytest.raises(AssertionError):
        CHECKS[program](words)
