"""A real Prometheus scrapes the API, in OpenMetrics and with a token."""

import json
import socket
import subprocess
from functools import partial
from pathlib import Path
from urllib.parse import quote

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.api.options import ApiOptions
from pyminuteman.http_client import HttpClient, HttpError
from pyminuteman.server.application import open_api
from tests.api.double import Double
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.dev_tools

TOKEN = "0123456789abcdef-read"  # noqa: S105 - of this test


def configuration(token: Path, target: Endpoint) -> str:
    job = {"job_name": "any", "authorization": {"credentials_file": str(token)}, "static_configs": [{"targets": [str(target)]}]}
    return json.dumps({"global": {"scrape_interval": "1s"}, "scrape_configs": [job]})


@pytest.mark.trio
async def test_prometheus_scrapes_with_a_token(tmp_path: Path) -> None:
    tokens, token, config = (tmp_path / name for name in ("tokens", "token", "prometheus.yml"))
    tokens.write_text(f"read {TOKEN}\n")
    tokens.chmod(0o600)
    token.write_text(TOKEN)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    async with open_api(Double(), ApiOptions(socket=None, tcp=Endpoint("127.0.0.1", 0), token_file=tokens)) as api:
        assert api.tcp is not None
        config.write_text(configuration(token, api.tcp))
        options = (f"--config.file={config}", f"--storage.tsdb.path={tmp_path / 'data'}", f"--web.listen-address={address}")
        async with trio.open_nursery() as nursery, HttpClient(f"http://{address}") as client:
            await nursery.start(partial(trio.run_process, [tool("prometheus"), *options], stderr=subprocess.DEVNULL))
            with trio.fail_after(PATIENCE_SECONDS):
                while not (found := await asked(client, "minuteman_events_total or up == 0")):  # noqa: ASYNC110 - it tells nobody
                    await trio.sleep(0.2)
            nursery.cancel_scope.cancel()
    assert found == {"minuteman_events_total": "2"}, "a scrape that fails would be up, with 0"


async def asked(client: HttpClient, query: str) -> dict[str, str]:
    """Names and values of what Prometheus answers; nothing while it starts, and before the first scrape."""
    try:
        answer = await client.json("GET", f"/api/v1/query?query={quote(query)}")
    except HttpError:
        return {}
    return {row["metric"]["__name__"]: row["value"][1] for row in answer["data"]["result"]}
