"""A secret in the wrong place is not repeated, and the message still says where the mistake is."""

import json

import pytest

from pyminuteman.config.description import describe
from pyminuteman.config.load import load_config
from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.etcd.client import EtcdCredentials
from pyminuteman.health.checks import CommandCheck
from pyminuteman.http_client import HttpClient, HttpOptions
from pyminuteman.sources.document import read_json
from pyminuteman.sources.options import parse_source
from pyminuteman.sources.tags import claimed_key

LISTEN = "tcp://198.18.0.1:80"
TOKENS = ["s3cr3t", "/s3cr3t/Qk="]


@pytest.mark.parametrize(
    ("row", "where"),
    [
        ({"listen": "tcp://app:s3cr3t@198.18.0.1:80"}, "listen"),
        ({"listen": ["tcp://s3cr3t@db.example.org:80"]}, "listen"),
        ({"listen": "tcp://s3cr3t:a/b@[fd00::1]"}, "listen"),
        ({"listen": f"{LISTEN}?password=s3cr3t"}, "listen"),
        ({"listen": LISTEN, "backend": ["app:s3cr3t@10.0.0.1:80"]}, "backend[0]"),
        ({"listen": LISTEN, "backend": [{"address": "app:s3cr3t@10.0.0.1"}]}, "address"),
        ({"listen": LISTEN, "backend": [{"address": "10.0.0.1", "local": "s3cr3t@10.0.0.1:80"}]}, "local"),
        ({"listen": LISTEN, "backend": [{"address": "10.0.0.1", "agent": "app:s3cr3t@10.0.0.1"}]}, "agent"),
    ],
)
def test_a_login_in_an_address(row, where):
    (problem,) = read_json(json.dumps({"vip": [row]}).encode(), "document", ()).problems
    assert where in problem.where
    assert "has a login or a query" in problem.reason
    assert "s3cr3t" not in str(problem)


def test_a_login_in_a_tag_does_not_become_a_name():
    with pytest.raises(MinutemanError, match="has a login") as caught:
        claimed_key("vip=tcp://app:s3cr3t@db:80")
    assert "s3cr3t" not in str(caught.value)


@pytest.mark.parametrize("token", TOKENS)
def test_a_token_in_place_of_its_file_is_not_in_the_described_configuration(tmp_path, token):
    path = tmp_path / "config.toml"
    place = f"consul:http://127.0.0.1:8500?token-file={token}&ca=/etc/ca.pem"
    path.write_text(f'cluster.insecure = true\n[[source]]\nname = "x"\nplace = "{place}"\n')
    assert describe(load_config(path))["source"][0]["place"] == "consul:http://127.0.0.1:8500?token-file=***&ca=/etc/ca.pem"


@pytest.mark.parametrize("token", TOKENS)
def test_a_key_in_place_of_its_file_is_refused(tmp_path, token):
    path = tmp_path / "config.toml"
    path.write_text(f'cluster.key_file = "{token}"\n')
    with pytest.raises(ConfigurationError, match="key_file has a value that is not an absolute path") as caught:
        load_config(path)
    assert "s3cr3t" not in str(caught.value)


@pytest.mark.trio
@pytest.mark.parametrize("token", TOKENS)
async def test_a_token_in_place_of_its_file_is_not_in_the_error(token):
    with pytest.raises(MinutemanError, match=r"^the token in the file that token-file names cannot be read: No such"):
        async with HttpClient("http://127.0.0.1:1", HttpOptions(token_file=token)) as client:
            await client.json("GET", "/")
    with pytest.raises(MinutemanError, match=r"^the token in the file that token-file names cannot be read: No such"):
        parse_source(f"push:127.0.0.1:1?token-file={token}").token()
    with pytest.raises(MinutemanError, match=r"^the password in the file that password-file names cannot be read: [\w ]+$"):
        EtcdCredentials("root", token).password()


@pytest.mark.parametrize("option", ["token-file:s3cr3t", "token-file s3cr3t", "token-file=s3cr3t%0Amore"])
def test_a_token_in_a_malformed_option(option):
    with pytest.raises(ConfigurationError, match="token-file") as caught:
        parse_source(f"consul:http://127.0.0.1:1?{option}")
    assert "s3cr3t" not in str(caught.value)


def test_the_arguments_of_a_command():
    assert "s3cr3t" not in repr(CommandCheck(["/bin/check", "--password", "s3cr3t"]))
    with pytest.raises(MinutemanError, match=r"\['check \.\.\.'\] is not an absolute path"):
        CommandCheck(["check --password s3cr3t"])
