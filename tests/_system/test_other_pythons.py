"""Pythons that lack something: those of conda and uv, and Red Hat's in FIPS mode."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from pyminuteman import ConfigurationError, open_node
from pyminuteman._system import libc
from pyminuteman.cli import exit_codes, main
from pyminuteman.cli.setup import machine
from pyminuteman.membership import open_membership
from pyminuteman.testing.fake_kernel import FakeKernel


def test_a_process_is_signalled_through_its_descriptor_until_it_has_ended() -> None:
    with subprocess.Popen(["sleep", "60"]) as process:
        descriptor = libc.pidfd_open(process.pid)
        libc.pidfd_send_signal(descriptor, signal.SIGTERM)
    assert process.returncode == -signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        libc.pidfd_send_signal(descriptor, signal.SIGTERM)
    os.close(descriptor)


def test_fips_mode_is_refused_before_anything_is_written(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pyminuteman._system.fips.hashlib", type("Fips", (), {"blake2b": lambda: None}))
        with pytest.raises(ConfigurationError, match="FIPS"), open_membership(name="a", bind="127.0.0.1:0", insecure=True):
            pass
        with pytest.raises(ConfigurationError, match="FIPS"), open_node(kernel=FakeKernel(), state_directory=tmp_path):
            pass
        assert main(["init", "--config", str(tmp_path / "config.toml")]) == exit_codes.CONFIGURATION
    assert "FIPS" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("python", "is_hidden"), [("/home/user/.pyenv/versions/3.12", True), ("/usr", False)])
def test_a_failed_start_names_a_python_that_the_service_cannot_see(
    monkeypatch: pytest.MonkeyPatch, python: str, is_hidden: bool
) -> None:
    monkeypatch.setattr(sys, "prefix", "/opt/minuteman")
    monkeypatch.setattr(sys, "base_prefix", python)
    with pytest.raises(exit_codes.Stopped) as caught:
        machine.systemd("false")
    assert (f"is in {python}," in str(caught.value)) is is_hidden
