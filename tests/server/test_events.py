"""Events as a stream and as a list: nothing twice, nothing missed, a clean end."""

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from pyminuteman._system.http_server import ServerLimits
from pyminuteman.api.options import ApiOptions
from pyminuteman.http_client import HttpError
from pyminuteman.server.application import open_api
from tests.api.double import Double, Log, unix_api
from tests.support.api.event_streams import opened
from tests.support.waiting import PATIENCE_SECONDS, until_async

LIFE = "00000000000000aa"


def frames(text: bytes) -> list[dict[str, str]]:
    """Of a stream in chunks: the fields of each event after the greeting; ids without the life that they all have."""
    body = b"".join(
        line for line in text.replace(b"\r\n", b"\n").splitlines(keepends=True) if not line.strip() or b":" in line
    ).decode()
    found = []
    for block in body.split("\n\n"):
        fields = dict(line.split(": ", 1) for line in block.splitlines() if ": " in line and not line.startswith(":"))
        if fields.get("event", "hello") != "hello":
            if "id" in fields:
                life, fields["id"] = fields["id"].split("-")
                assert life == LIFE
            found.append(fields)
    return found


@pytest.mark.trio
async def test_events_are_streamed_live(tmp_path: Path) -> None:
    double = Double()
    double.events.add("member_up", "long ago")
    async with unix_api(tmp_path, double):
        stream = await opened(tmp_path / "api.sock")
        double.events.add("member_down", "two is down", node="two")
        double.events.add("sync", "ümlaut\nand a line")
        found = frames(await stream.until(b"and a line"))
        assert [(frame["id"], frame["event"]) for frame in found] == [("2", "member_down"), ("3", "sync")]
        assert json.loads(found[0]["data"]) == {
            "id": 2,
            "time": "2026-11-28T04:18:00.123Z",
            "kind": "member_down",
            "text": "two is down",
            "data": {"node": "two"},
        }
        await stream.aclose()


@pytest.mark.trio
async def test_a_reconnecting_reader_gets_missed_events(tmp_path: Path) -> None:
    double = Double(events=Log(keep=5))
    for number in range(1, 11):
        double.events.add("sync", f"number {number}")
    async with unix_api(tmp_path, double) as (client, api):
        path = tmp_path / "api.sock"
        stream = await opened(path, Last_Event_ID="8")
        assert [frame["id"] for frame in frames(await stream.until(b'number 10"'))] == ["9", "10"]
        await stream.aclose()
        stream = await opened(path, "/v1/events?since=2")  # of which some are not kept any more
        found = frames(await stream.until(b'number 10"'))
        assert (found[0]["event"], json.loads(found[0]["data"])) == (
            "missed",
            {
                "id": 5,
                "time": "2026-11-28T04:18:00.123Z",
                "kind": "missed",
                "text": "events 3 to 5 are no longer kept",
                "data": {"from": 3, "to": 5},
            },
        )
        assert found[0]["id"] == "5"
        assert [frame["id"] for frame in found[1:]] == ["6", "7", "8", "9", "10"]
        await stream.aclose()
        stream = await opened(path, Last_Event_ID="99")  # of an earlier life of the daemon
        assert len(frames(await stream.until(b'number 10"'))) == 5
        await stream.aclose()
        assert api.metrics()["events_missed_total"] == 3
        listed = await client.json("GET", "/v1/events?format=json&since=9")
        assert (listed["oldest"], listed["newest"], [event["id"] for event in listed["events"]]) == (6, 10, [10])
        assert listed["life"] == LIFE


@pytest.mark.trio
async def test_a_stream_position_belongs_to_one_daemon_run(tmp_path: Path) -> None:
    double = Double()
    for number in range(1, 4):
        double.events.add("sync", f"number {number}")
    other = "f" * 16
    async with unix_api(tmp_path, double) as (client, _):
        path = tmp_path / "api.sock"
        for target, headers, ids in (
            ("/v1/events", {"Last_Event_ID": f"{LIFE}-2"}, ["3"]),
            ("/v1/events", {"Last_Event_ID": f"{other}-2"}, ["1", "2", "3"]),
            (f"/v1/events?since=2&life={LIFE}", {}, ["3"]),
            (f"/v1/events?since=2&life={other}", {}, ["1", "2", "3"]),
            (f"/v1/events?since=1&life={LIFE}", {"Last_Event_ID": f"{LIFE}-2"}, ["3"]),  # which the browser heard since
        ):
            stream = await opened(path, target, **headers)
            text = await stream.until(b'number 3"')
            assert [frame["id"] for frame in frames(text)] == ids, (target, headers)
            assert b'event: hello\r\ndata: {"life":"' + LIFE.encode() in text.replace(b"\n", b"\r\n").replace(b"\r\r", b"\r")
            assert b'"oldest":1,"newest":3}' in text
            await stream.aclose()
        stream = await opened(path)
        assert f"id: {LIFE}-3\nevent: hello" in (await stream.until(b"newest")).decode()
        await stream.aclose()
        for life, ids in ((LIFE, [3]), (other, [1, 2, 3])):
            listed = await client.json("GET", f"/v1/events?format=json&since=2&life={life}")
            assert [event["id"] for event in listed["events"]] == ids


@pytest.mark.trio
@pytest.mark.parametrize(
    "query", ["since=-1", "since=x", "since=99999999999999999999", "since=²", "format=xml", "life=1", "brief=1"]
)
async def test_invalid_event_ids_are_rejected(tmp_path: Path, query: str) -> None:
    async with unix_api(tmp_path, Double()) as (client, _):
        with pytest.raises(HttpError) as caught:
            await client.json("GET", f"/v1/events?{query}")
        assert caught.value.status == 400


@pytest.mark.trio
async def test_streams_send_bye_at_shutdown(tmp_path: Path) -> None:
    path = tmp_path / "api.sock"
    with trio.fail_after(PATIENCE_SECONDS):
        async with open_api(Double(), ApiOptions(socket=path), server_limits=ServerLimits(end_seconds=3600)) as api:
            streams = [await opened(path) for _ in range(3)]
            assert api.metrics()["streams_open"] == 3
        for stream in streams:
            rest = await stream.until(b"0\r\n\r\n")  # the last chunk: the answer is complete
            assert frames(rest) == [{"event": "bye", "data": "{}"}]
            assert await stream.stream.receive_some() == b""
            await stream.aclose()
        assert (api.metrics()["cut_total"], api.metrics()["streams_open"]) == (0, 0)


@pytest.mark.trio
async def test_the_number_of_streams_is_limited(tmp_path: Path) -> None:
    async with unix_api(tmp_path, Double(), streams=2) as (client, api):
        streams = [await opened(tmp_path / "api.sock") for _ in range(2)]
        with pytest.raises(HttpError) as caught:
            await client.json("GET", "/v1/events")
        assert (caught.value.status, caught.value.retry_after_seconds) == (503, 5)
        assert (await client.json("GET", "/v1/events?format=json"))["events"] == []  # a list is always to be had
        await streams.pop().aclose()
        await until_async(lambda: api.metrics()["streams_open"] < 2)
        streams.append(await opened(tmp_path / "api.sock"))
        for stream in streams:
            await stream.aclose()


@pytest.mark.trio
async def test_a_stalled_reader_is_disconnected(tmp_path: Path) -> None:
    double = Double()
    async with unix_api(tmp_path, double, server_limits=ServerLimits(send_seconds=0.2)) as (_, api):
        stream = await opened(tmp_path / "api.sock")
        text: dict[str, Any] = {"text": "x" * 60_000}
        for _ in range(40):
            double.events.add("sync", **text)
        await until_async(lambda: api.metrics()["slow_readers_total"] and not api.metrics()["streams_open"])
        await stream.aclose()


@pytest.mark.trio
async def test_idle_streams_get_keepalives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.server.event_stream._KEEPALIVE_SECONDS", 0.05)
    async with unix_api(tmp_path, Double()):
        stream = await opened(tmp_path / "api.sock")
        assert (await stream.until(b": still here")).count(b": still here") >= 1
        await stream.aclose()
