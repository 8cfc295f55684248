"""Checks that ask for a backend by its name."""

import pytest

from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.running.attempts import attempt
from pyminuteman.health.targets import target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import Backend
from tests.support.tls_servers import tls  # noqa: F401 - a fixture
from tests.support.web_server import Answer, web_server

ADVICE = '; set host = "{name}" in the check to ask for db.test'


def made(backend, kind, **keys):
    return target_of(HealthCheck(kind, **keys), CheckPolicy(), backend, Protocol.TCP).check


async def failure(server, kind, name="db.test", **keys):
    return (await attempt(made(Backend("127.0.0.1", server.port, name=name), kind, **keys), 30)).reason


@pytest.mark.parametrize(
    ("backend", "host", "word"),
    [
        (Backend("fd00::5", 80, name="DB.test."), "db.test:81", "db.test"),
        (Backend("10.0.0.5", 80), "10.0.0.5:81", "10.0.0.5"),
        (Backend("fd00::5", 80), "[fd00::5]:81", "fd00::5"),
    ],
)
def test_the_name_is_the_address_if_there_is_none(backend, host, word):
    assert made(backend, "http", host="{name}:81").host == host
    assert made(backend, "https", sni="{name}").request.sni == word
    assert made(backend, "exec", command=["/bin/true", "--host={name}"]).command == ("/bin/true", f"--host={word}")


@pytest.mark.trio
async def test_the_advice_on_a_certificate_works(tls, tmp_path):  # noqa: F811
    ca_file = str(tmp_path / "ca.pem")
    async with web_server(Answer(), tls=tls) as server:
        assert (await failure(server, "https", ca_file=ca_file)).endswith(ADVICE)
        assert 'set sni = "{name}"' in await failure(server, "https", ca_file=ca_file, sni="shop.test")
        assert await failure(server, "https", ca_file=ca_file, host="{name}") == ""
    assert tls.asked == [None, "shop.test", "db.test"]


@pytest.mark.trio
async def test_a_status_gets_advice_only_if_the_name_could_help():
    async with web_server(Answer(status=404)) as server, web_server(Answer(status=503)) as sick:
        assert (await failure(server, "http")).endswith(f"answered 404{ADVICE}")
        assert (await failure(server, "http", host="{name}")).endswith("answered 404")
        assert (await failure(server, "http", name="")).endswith("answered 404")
        assert (await failure(sick, "http")).endswith("answered 503")
    assert [request.headers["host"] for request in server.requests[:2]] == [f"127.0.0.1:{server.port}", "db.test"]
