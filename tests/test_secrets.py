"""No password or token reaches a log at any level, an error, a repr, or a source's name or status."""

import json
import logging
import traceback
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
import trio

from pyminuteman.errors import ConfigurationError, MinutemanError
from pyminuteman.etcd.client import EtcdClient, EtcdCredentials
from pyminuteman.health.checks import CheckFailed, CommandCheck, HTTPCheck
from pyminuteman.health.hysteresis import InvalidCheckError
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions
from pyminuteman.sources.kubernetes.access import ServerAccess
from pyminuteman.sources.options import SourceSpec, parse_source
from tests.support.waiting import until_async
from tests.support.web_server import Answer, Request, json_answer, web_server

SECRET = "hush-hush"  # noqa: S105 - made up
BASIC = b64encode(f"me:{SECRET}".encode()).decode()


@pytest.fixture(autouse=True)
def log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)


def assert_silent(*texts: object) -> None:
    for text in texts:
        shown = "".join(traceback.format_exception(text)) + repr(text) if isinstance(text, Exception) else str(text)
        assert "hush" not in shown
        assert BASIC not in shown


def repeat_all(request: Request) -> Answer:
    said = f"{request.target} {' '.join(request.headers.values())}"
    return Answer(403, {"set-cookie": f"session={SECRET}", "x-request": said}, [said.encode() + request.body])


@asynccontextmanager
async def echo_server() -> AsyncIterator[int]:
    """The port of a server that sends back what it gets, as one of another protocol may."""

    async def echo(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            async for piece in stream:
                await stream.send_all(piece)

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, echo, listeners)
        yield listeners[0].socket.getsockname()[1]
        nursery.cancel_scope.cancel()


@pytest.mark.trio
@pytest.mark.parametrize(
    "place",
    [
        "http://me:{secret}@{host}/vips",
        "http://{secret}@{host}/vips",
        "http://{host}/vips?team=7&token={secret}",
        "http://{host}/vips#token-file={token}",
        *(
            f"{kind}:http://{rest}"
            for kind in ("consul", "nomad", "etcd", "mesos", "marathon", "docker", "kubernetes")
            for rest in ("me:{secret}@{host}/x", "{host}/x?token-file={token}")
        ),
        "kubernetes:{kubeconfig}",
    ],
)
async def test_a_source_tells_no_secret(place: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    token, kubeconfig = tmp_path / "token", tmp_path / "kubeconfig"
    token.write_text(SECRET)
    async with web_server(repeat_all) as server:
        document = {
            "current-context": "a",
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "clusters": [{"name": "a", "cluster": {"server": server.url}}],
            "users": [{"name": "a", "user": {"token": SECRET}}],
        }
        kubeconfig.write_text(json.dumps(document))
        source = parse_source(place.format(secret=SECRET, host=f"127.0.0.1:{server.port}", token=token, kubeconfig=kubeconfig))
        async with source.states():
            await until_async(lambda: server.requests and source.status.reason, "a request that has failed")
    sent = server.requests[0]
    assert SECRET in repr(sent) or sent.headers["authorization"].startswith("Basic ")
    assert "httpcore2" in caplog.text, "the program's logging is left as it is"
    assert_silent(caplog.text, source.name, source.status, source, getattr(source, "options", ""))


@pytest.mark.trio
async def test_user_info_is_sent_decoded_and_cookies_are_returned() -> None:
    async with web_server(json_answer("1", set_cookie="server=2")) as server:
        async with HttpClient(server.url.replace("://", "://m%65:hush%2Dhush@")) as client:
            await client.json("GET", "/")
            await client.json("GET", "/")
        assert [request.headers["authorization"] for request in server.requests] == [f"Basic {BASIC}"] * 2
        assert server.requests[1].headers["cookie"] == "server=2"


@pytest.mark.trio
@pytest.mark.parametrize("value", [SECRET, f"{SECRET}\n", f"{SECRET}\xe9"])
async def test_a_header_is_not_shown(value: str, caplog: pytest.LogCaptureFixture) -> None:
    options = HttpOptions(headers={"x-consul-token": value})
    async with web_server(repeat_all) as server:
        with pytest.raises(MinutemanError) as caught:
            async with HttpClient(server.url, options) as client:
                await client.json("GET", "/")
    assert_silent(caught.value, caplog.text, options)


@pytest.mark.trio
async def test_a_query_is_not_shown_when_the_answer_is_not_http(caplog: pytest.LogCaptureFixture) -> None:
    path = f"/x?token={SECRET}"
    async with echo_server() as port, HttpClient(f"http://127.0.0.1:{port}", HttpOptions(timeout_seconds=120)) as client:
        with pytest.raises(HttpError, match="RemoteProtocolError") as of_client:
            await client.json("GET", path)
        with pytest.raises(CheckFailed, match="the reply is not HTTP/1") as of_check:
            await HTTPCheck(address="127.0.0.1", port=port, path=path).run()
    assert_silent(of_client.value, of_check.value, caplog.text)


@pytest.mark.trio
@pytest.mark.parametrize("accepted", [False, True])
async def test_etcd_tells_neither_password_nor_token(accepted: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def answer(request: Request) -> Answer:
        if accepted and request.target.endswith("/authenticate"):
            return json_answer(json.dumps({"token": "hush.1"}))
        if request.target.endswith("/authenticate") or "authorization" in request.headers:
            return repeat_all(request)
        return Answer(401, {}, [b'{"code": 16, "message": "etcdserver: user name is empty"}'])

    (tmp_path / "password").write_text(f'{SECRET}"')
    credentials = EtcdCredentials("me", tmp_path / "password")
    async with web_server(answer) as server, EtcdClient([server.url], HttpOptions(timeout_seconds=120), credentials) as client:
        with pytest.raises(MinutemanError) as caught:
            await client.range(b"key")
    assert len(server.requests) == 2 + accepted
    assert_silent(caught.value, caplog.text, credentials)


@pytest.mark.trio
async def test_a_check_tells_no_secret() -> None:
    async with web_server(Answer(500)) as server:
        check = HTTPCheck(address="127.0.0.1", port=server.port, path=f"/health?token={SECRET}")
        with pytest.raises(CheckFailed, match="/health: answered 500") as failed:
            await check.run()
    with pytest.raises(InvalidCheckError) as invalid:
        HTTPCheck(address="127.0.0.1", port=1, path=f"health?token={SECRET}")
    assert_silent(check, failed.value, invalid.value, CommandCheck(["/bin/true"], environment=(("PASSWORD", SECRET),)))


@pytest.mark.parametrize(
    "text",
    [
        "//me:hush@host/vips",
        "host/vips?token=hush",
        "http://me:hush@host/\x01",
        "http://me:hush#hush@host/",
        "consul:http://me:hush@host#tags=no",
        "consul:http://me:hush?hush@host",
        "etcd:http://me:hush/hush@host/vips",
        "mesos:me:hush@host:5050",
        "marathon:ftp://me:hush@host",
        "docker:tcp://me:hush@host:2376",
        "kubernetes:tcp://me:hush@host",
        "push:http://me:hush@127.0.0.1:1",
    ],
)
def test_a_mistyped_place_is_refused_without_its_secret(text: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        parse_source(text)
    assert_silent(caught.value)


def test_a_broken_kubeconfig_is_not_quoted(tmp_path: Path) -> None:
    (tmp_path / "config").write_text(f"users:\n- user:\n    token: {SECRET}: x\n")
    with pytest.raises(ConfigurationError, match="line 3") as caught:
        parse_source(f"kubernetes:{tmp_path}/config")
    assert_silent(caught.value)


def test_what_holds_a_url_does_not_show_it() -> None:
    url = f"https://me:{SECRET}@host"
    assert_silent(SourceSpec("ours", url, {"token": SECRET}), ServerAccess(url))
