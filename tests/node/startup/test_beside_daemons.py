"""A program's node joins by a token, and answers the daemon's commands."""

import httpx2
import pytest

from pyminuteman import ConfigurationError, open_node
from pyminuteman.membership import HostNotReady, Key, save_key_file
from pyminuteman.node.token import Token
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.node.one_vip import BOTH, WEB, member, rows
from tests.support.node.operating import minuteman
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio


async def test_a_token_joins_and_the_saved_key_outlasts_it(tmp_path, caplog):
    key = Key.generate()
    save_key_file(tmp_path / "key", [key])
    async with member("a", FakeKernel(), key_file=tmp_path / "key", settings={"cluster": {"name": "shop"}}) as a:
        await a.set_vips([WEB])
        for given in (key, Key.generate()):
            kernel, token = FakeKernel(), Token((given,), (a.endpoint,), {"cluster.name": "shop"}, has_docker=False)
            async with member("b", kernel, token=f"minuteman join {token.text}\n", state_directory=tmp_path / "b"):
                await until_async(lambda kernel=kernel: rows(kernel) == BOTH)
            assert ("has none of the token's keys" in caplog.text) == (given is not key)


async def test_a_damaged_or_contradicted_token_changes_nothing(tmp_path):
    text = Token((Key.generate(),), ("127.0.0.1:1",), {"cluster.name": "shop"}, has_docker=False).text
    for token, words in [(text[:-9], "damaged"), ("", "neither a token"), (text, "the token sets it to 'shop'")]:
        with pytest.raises(ConfigurationError, match=words):
            async with member("a", FakeKernel(), token=token, state_directory=tmp_path, settings={"cluster": {"name": "x"}}):
                pass
    assert not (tmp_path / "cluster.key").exists()


async def test_the_api_is_served_on_request(tmp_path):
    path = tmp_path / "run/api.sock"
    arguments = {"api": True, "settings": {"api": {"socket": path}}}
    async with open_node(kernel=FakeKernel(), **arguments) as node:
        await node.set_vips([WEB])
        assert "running" in await minuteman(path.parent, "status")
        assert "runs inside a program" in await minuteman(path.parent, "leave", expect=1)
        async with httpx2.AsyncClient(transport=httpx2.AsyncHTTPTransport(uds=str(path)), timeout=60) as client:
            for route, words in {"": "<html", "metrics": "minuteman_", "v1/config": "api.sock"}.items():
                assert words in (await client.get(f"http://localhost/{route}")).text
            assert (await client.put("http://localhost/v1/sources/program", json={"vip": []})).status_code == 404
        with pytest.raises(HostNotReady, match="another process listens"):
            async with open_node(kernel=FakeKernel(), **arguments):
                pass
    with pytest.raises(KeyError):
        async with open_node(kernel=FakeKernel(), **arguments):
            raise KeyError
    assert not path.exists()


@pytest.mark.parametrize(("publish", "cap", "status"), [("all", 20, 422), ("all", 100, 200), ("none", 20, 200)])
async def test_a_push_far_beyond_the_cap_is_refused_and_changes_nothing(tmp_path, monkeypatch, publish, cap, status):
    monkeypatch.setattr("pyminuteman.node.node._BEARABLE_BACKENDS", 30)
    path = tmp_path / "api.sock"
    settings = {
        "api": {"socket": path},
        "store": {"limits": {"own_keys_max": cap}},
        "source": [{"name": "deploy", "place": "push:", "publish": publish}],
    }
    async with (
        open_node(kernel=FakeKernel(), api=True, settings=settings),
        httpx2.AsyncClient(transport=httpx2.AsyncHTTPTransport(uds=str(path)), timeout=60) as client,
    ):

        async def push(count):
            vip = {"listen": "tcp://198.18.0.1:80", "backend": [f"10.0.0.5:{8000 + n}" for n in range(count)]}
            return await client.put("http://localhost/v1/sources/deploy", json={"vip": [vip]})

        assert (await push(30)).status_code == 200
        assert (await push(31)).status_code == status
        assert (await push(30)).json()["changed"] is (status == 200)
