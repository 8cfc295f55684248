"""The command as a process: what is missing, what is closed, and how it starts."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import click
import pytest

from pyminuteman.cli import GROUPS, SECTIONS, main
from pyminuteman.cli.ipvs import VERBS, group
from pyminuteman.cli.root import root

COMMAND = [sys.executable, "-m", "pyminuteman"]

ONLY_THE_LIBRARY = "minuteman: this install has only the library, and the commands need its extra 'cli'."


def run(*words: str, **extra: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*COMMAND, *words], capture_output=True, text=True, timeout=60, check=False, **extra)


def test_version() -> None:
    """The short way, and that with other options."""
    version = run("--version").stdout
    assert version.startswith("minuteman ")
    assert run("--no-color", "--version").stdout == version


@pytest.mark.parametrize("missing", ["click", "rich"])
def test_without_the_extra(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], missing: str) -> None:
    monkeypatch.setattr("pyminuteman.extras.find_spec", lambda name: None if name == missing else object())
    assert main(["--version"]) == 1
    assert (
        capsys.readouterr().err
        == f"{ONLY_THE_LIBRARY}\n{missing} is not installed; install it with: pip install 'pyminuteman[cli]'\n"
    )


def test_without_the_extra_as_a_process(tmp_path: Path) -> None:
    """Only the standard library, and this package."""
    link = tmp_path / "pyminuteman"
    link.symlink_to(Path(__file__).parents[2] / "pyminuteman")
    done = subprocess.run(
        [sys.executable, "-S", "-m", "pyminuteman", "doctor"],
        capture_output=True, text=True, check=False, env={**os.environ, "PYTHONPATH": str(tmp_path)},
    )  # fmt: skip
    assert done.returncode == 1
    assert done.stderr == f"{ONLY_THE_LIBRARY}\nclick is not installed; install it with: pip install 'pyminuteman[cli]'\n"


def test_main_returns_the_code(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    assert "Exit codes:" in capsys.readouterr().out
    assert main(["ipvs", "nonsense"]) == 2
    assert main(["ipvs", "plan", "/nonexistent"]) == 78
    assert "minuteman: /nonexistent: cannot be read: No such file or directory" in capsys.readouterr().err


def commands(command: click.Command, path: tuple[str, ...] = ()) -> Any:
    yield path
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            assert found is not None, name
            yield from commands(found, (*path, name))


@pytest.mark.parametrize("path", list(commands(root)), ids=" ".join)
def test_every_command_has_help(path: tuple[str, ...], capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*path, "--help"]) == 0
    assert "Usage: minuteman" in capsys.readouterr().out


def test_table_of_verbs() -> None:
    assert root.list_commands(click.Context(root)) == list(GROUPS)
    assert group.list_commands(click.Context(group)) == list(VERBS)
    assert group.get_command(click.Context(group), "nonsense") is None


def test_every_verb_is_in_one_section_of_the_help() -> None:
    assert [name for names in SECTIONS.values() for name in names] == list(GROUPS)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("backend", "backends"),
        ("statuss", "status"),
        ("member", "members"),
        ("ipvs ls", "ipvs list"),
        ("ipvs conn", "ipvs connections"),
        ("ipvs daemons strat", "ipvs daemons start"),
        ("keys generat", "keys generate"),
        ("drain web1", "drain node web1"),
        ("drain node1 --reason disk", "drain node node1"),
        ("drain nodes web1", "drain node"),
        ("undrain 10.0.0.5:80", "undrain backend 10.0.0.5:80"),
    ],
)
def test_mistyped_verbs_get_a_suggestion(capsys: pytest.CaptureFixture[str], typed: str, meant: str) -> None:
    assert main(typed.split()) == 2
    assert f"Did you mean 'minuteman {meant}'?" in capsys.readouterr().err


def test_what_resembles_no_verb_has_no_hint(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["frobnicate"]) == 2
    assert "Did you mean" not in capsys.readouterr().err


@pytest.mark.parametrize("unbuffered", ["-u", "-q"])
def test_broken_pipe_is_silent(tmp_path: Path, unbuffered: str) -> None:
    rules = "-A -f 1\n" + "".join(f"-a -f 1 -r 10.{n // 250}.{n % 250}.1\n" for n in range(20000))
    script = """
from pyminuteman.cli.application import Application
from pyminuteman.cli.root import root
from pyminuteman.testing.fake_kernel import FakeKernel
root.main(["ipvs", "plan", "-"], obj=Application(open_backend=lambda _: FakeKernel()))
"""
    path = tmp_path / "rules"
    path.write_text(rules)
    words = ["bash", "-c", 'set -o pipefail; "$0" $3 -c "$1" < "$2" | head -1', sys.executable, script, str(path), unbuffered]
    env = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    done = subprocess.run(words, capture_output=True, text=True, check=False, env=env)
    scope = "scope: just the service in standard input: no other can be removed\n"
    assert (done.stdout, done.stderr, done.returncode) == ("-A -f 1 -s wlc\n", scope, 141)


def test_closed_and_narrow_output() -> None:
    env = {**os.environ, "PYTHONIOENCODING": "ascii", "LC_ALL": "C"}
    done = run("ipvs", "plan", "/nonexistent/\udce9é", env=env)
    assert done.returncode == 78
    assert "Traceback" not in done.stderr
    for words, code in ((["--version"], 0), (["--help"], 0), (["ipvs", "plan", "-"], 78)):
        closed = subprocess.run(
            ["bash", "-c", '"$@" >&- <&-', "x", *COMMAND, *words], capture_output=True, text=True, check=False
        )
        assert closed.returncode == code
        assert "Traceback" not in closed.stderr


def test_causes_are_shown_when_asked_for(tmp_path: Path) -> None:
    path = tmp_path / "x.toml"
    path.write_text("a =")
    assert "because of" not in run("ipvs", "plan", str(path)).stderr
    assert "  because of TOMLDecodeError: Invalid value (at end of document)" in run("-v", "ipvs", "plan", str(path)).stderr


def test_completion() -> None:
    env = {**os.environ, "_MINUTEMAN_COMPLETE": "bash_complete", "COMP_WORDS": "minuteman ipvs ti", "COMP_CWORD": "2"}
    assert run(env=env).stdout == "plain,timeouts\n"
    env["_MINUTEMAN_COMPLETE"] = "bash_source"
    assert "complete -o nosort -F" in run(env=env).stdout


@pytest.mark.parametrize("verb", ["run", "check-config"])
def test_without_a_configuration_there_is_a_minimal_one_to_begin_with(
    verb: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([verb, "--config", str(tmp_path / "config.toml")]) == 78
    first, _, minimal = capsys.readouterr().err.partition("\n")
    assert first.startswith(f"minuteman: {tmp_path}/config.toml: there is no such file. Run 'minuteman init'")
    assert "man minuteman.toml" in first
    (tmp_path / "config.toml").write_text(minimal)
    assert main(["check-config", "--config", str(tmp_path / "config.toml")]) == 0
