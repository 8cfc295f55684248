"""A check's program that the daemon's user cannot run is reported with that user, and with its owner and mode."""

import os
import pwd
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from pyminuteman.api.options import ApiOptions, load_tokens, tls_context
from pyminuteman.cli import config_options, main
from pyminuteman.errors import ConfigurationError
from pyminuteman.node.dry_run import rehearse
from pyminuteman.vips import check_files
from pyminuteman.vips.health_check import HealthCheck, InvalidHealthCheck
from tests.support.closed_directory import closed


@pytest.fixture
def script(monkeypatch):
    monkeypatch.setattr(check_files, "SERVICE_USER", "daemon")
    with TemporaryDirectory(dir="/tmp") as directory:  # other users cannot enter pytest's directories
        path = Path(directory, "check")
        path.parent.chmod(0o755)
        path.touch()
        path.chmod(0o700)
        yield path


def warnings(directory, capsys, text):
    (directory / "c.toml").write_text(f'node.bind = "127.0.0.1"\n{text}')
    assert main(["check-config", "--config", str(directory / "c.toml")]) == 0
    return capsys.readouterr().err


def test_check_config_judges_for_the_service(script, tmp_path, capsys):
    text = f'health.check = "exec:{script}"'
    assert f"the user daemon, who cannot run '{script}': {script} belongs to" in warnings(tmp_path, capsys, text)
    script.chmod(0o755)
    assert "cannot run" not in warnings(tmp_path, capsys, text)
    script.parent.chmod(0o750)
    assert f"{script.parent} belongs to" in warnings(tmp_path, capsys, text)


def test_the_daemon_names_its_own_user(script, monkeypatch):
    script.chmod(0o600)
    monkeypatch.setattr(os, "getuid", lambda: pwd.getpwnam("nobody").pw_uid)
    with pytest.raises(InvalidHealthCheck, match=r"for the user nobody: .* has mode 0600"):
        check_files.require_files(HealthCheck("exec", command=(str(script),)))


def test_check_config_judges_the_checks_of_vip_files(script, tmp_path, capsys):
    (tmp_path / "v.toml").write_text(f'[[vip]]\nname = "web"\nport = 80\ncheck = "exec:{script}"')
    assert "who cannot run" in warnings(tmp_path, capsys, f'[[source]]\nname = "files"\nplace = "file:{tmp_path}/v.toml"')


def test_check_config_names_a_vip_file_that_the_service_cannot_read(script, tmp_path, capsys):
    file = script.rename(script.with_name("web.toml"))
    file.write_text("# no VIPs")
    text = f'[[source]]\nname = "files"\nplace = "file:{file.parent}"'
    assert f"who cannot read '{file}'" in warnings(tmp_path, capsys, text)
    file.chmod(0o644)
    assert "cannot read" not in warnings(tmp_path, capsys, text)


def test_a_source_in_a_closed_directory_is_a_mistake_and_a_missing_one_is_not(script):
    """It does not run the command, which looks for its packages where another user may not."""
    file, vips = script.with_name("c.toml"), script.with_name("vips")
    file.write_text(f'node.bind = "127.0.0.1"\n[[source]]\nname = "files"\nplace = "file:{vips}/web.toml"')
    config = config_options.load(file, {})
    mistakes, warnings = rehearse(config, {"file"})
    assert (len(mistakes), len(warnings)) == (0, 1)
    vips.mkdir()
    with closed(vips):
        (mistake,), _ = rehearse(config, {"file"})
    assert "Permission denied" in str(mistake)


def test_check_config_judges_the_token_file_for_the_service(script, tmp_path, capsys):
    script.write_text("read " + "7" * 64)
    script.chmod(0o600)
    text = f'api.tcp = "127.0.0.1:61421"\napi.token_file = "{script}"'
    assert f"api.token_file: the service runs as the user daemon, who cannot read '{script}'" in warnings(
        tmp_path, capsys, text
    )


@pytest.mark.parametrize("key", ["token_file", "cert", "key", "client_ca"])
def test_a_file_of_the_api_that_is_closed_to_the_daemon_is_named_with_a_remedy(key, tmp_path, monkeypatch):
    files = {name: tmp_path / name for name in ("token_file", "cert", "key", "client_ca")}
    for path in files.values():
        path.write_text("7" * 64)
        path.chmod(0o600)
    usual_open = os.open

    def closed_open(path, *words):  # tests may run as root, to whom no file is closed
        if path == files[key]:
            raise PermissionError
        return usual_open(path, *words)

    monkeypatch.setattr(os, "open", closed_open)
    read = partial(load_tokens, files[key]) if key == "token_file" else partial(tls_context, ApiOptions(**files))
    with pytest.raises(ConfigurationError, match=f"Permission denied for the user .*; run: chown .* {files[key]},"):
        read()
