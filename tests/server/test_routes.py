"""The API over a real unix socket: reads, writes, and how it says no."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from pyminuteman.addresses import NodeId
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.http_client import HttpClient, HttpError
from pyminuteman.server.answers import dump
from pyminuteman.views.node import status_view
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredState
from tests.api.double import DEAD, ME, NAMED, ONE, OTHER, WEB, Double, observation, record, unix_api
from tests.api.wire import answered, http
from tests.support.tools import USER


async def refused(client: HttpClient, method: str, path: str, **request: Any) -> tuple[int | None, dict[str, Any]]:
    with pytest.raises(HttpError) as caught:
        await client.json(method, path, **request)
    return caught.value.status, json.loads(caught.value.body)["error"]


@pytest.mark.trio
async def test_all_read_routes_answer(tmp_path: Path) -> None:
    async with unix_api(tmp_path, Double()) as (client, _):
        status = await client.json("GET", "/v1/status")
        assert (status["version"], status["state"], status["node"]["name"]) == (1, "degraded", "one")
        members = await client.json("GET", "/v1/members")
        assert [(row["name"], row["status"], row["me"]) for row in members["members"]] == [
            ("one", "alive", True),
            ("three", "down", False),
            ("two", "alive", False),
        ]
        topology = await client.json("GET", "/v1/topology")
        assert topology["links"] == [[str(ME), str(OTHER)]]
        backends = await client.json("GET", "/v1/backends")
        rows = backends["vips"][0]["backends"]
        assert [(row["state"], row["effective_weight"]) for row in rows] == [("in", 1), ("held", 0), ("out", 0)]
        assert rows[0]["connections"] == {"active": 5, "inactive": 6}
        legacy = await client.json("GET", "/v1/vips")
        assert [row["vip"] for row in legacy] == ["11.0.0.1:80", "foo.marathon.l4lb.minuteman:443"]
        statistics = await client.json("GET", "/v1/statistics")
        assert statistics["services"][0]["service"] == "tcp://11.0.0.1:80"
        assert (await client.json("GET", "/v1/config"))["config"] == {"node": {"name": "one"}}
        assert (await client.json("GET", "/v1/openapi.json"))["openapi"] == "3.1.0"
        async with client.stream("GET", "/healthz") as response:
            assert await response.read() == b"ok\n"


@pytest.mark.trio
async def test_an_etag_spares_the_body(tmp_path: Path) -> None:
    async with unix_api(tmp_path, Double()) as (client, _):
        for path in ("/v1/status", "/v1/backends", "/v1/vips"):
            async with client.stream("GET", path) as response:
                tag = response.headers["etag"]
                assert await response.read()
            with pytest.raises(HttpError) as caught:
                async with client.stream("GET", path, headers={"if-none-match": f'"other", W/{tag}'}):
                    pass
            assert (caught.value.status, caught.value.body) == (304, "")
            async with client.stream("GET", path, headers={"if-none-match": '"other"'}) as response:
                assert response.headers["etag"] == tag


@pytest.mark.trio
async def test_drains_name_who_did_it(tmp_path: Path) -> None:
    double = Double()
    async with unix_api(tmp_path, double) as (client, _):
        assert (await client.json("POST", "/v1/drain", body={"node": "two", "reason": "disk"}))["done"] is True
        await client.json("POST", "/v1/drain", body={"node": str(OTHER)})
        await client.json("POST", "/v1/drain", body={"backend": "10.0.0.1:8080", "vip": "tcp://11.0.0.1:80"})
        await client.json("POST", "/v1/undrain", body={"backend": "10.0.0.1:8080", "vip": None})
        await client.json(
            "POST", "/v1/weight", body={"backend": "10.0.0.1:9090", "vip": str(NAMED), "weight": 3, "reason": "ö"}
        )
        await client.json("POST", "/v1/weight", body={"backend": "10.0.0.1:8080", "weight": None})
        members = await client.json("GET", "/v1/members")
        reloaded = await client.json("POST", "/v1/reload")
        assert (reloaded["changes"], reloaded["restart"]) == (['log.level: "info" -> "debug"'], ['node.name: "" -> "x"'])
        assert reloaded["remarks"] == ["source: there is none"]
    assert double.done == [
        ("drain", OTHER, USER, "disk"),
        ("drain", OTHER, USER, ""),
        ("drain", (WEB, ONE), USER, ""),
        ("undrain", (None, ONE), USER, ""),
        ("weight", (NAMED, type(ONE)("10.0.0.1", 9090)), 3, USER, "ö"),
        ("clear", (None, ONE), USER, ""),
        ("reload",),
    ]
    assert [row["drain"] and row["drain"]["by"] for row in members["members"]] == [None, None, USER]


@pytest.mark.parametrize(
    ("path", "body", "status", "code", "said"),
    [
        ("/v1/drain", {}, 400, "bad_request", "either node or backend"),
        ("/v1/drain", [], 400, "bad_request", "expected a table"),
        ("/v1/drain", {"node": "two", "backend": "10.0.0.1:8080"}, 400, "bad_request", "either node or backend"),
        ("/v1/drain", {"node": 5}, 400, "bad_request", "not a string"),
        ("/v1/drain", {"node": "two", "vip": "x"}, 400, "bad_request", "vip goes with backend"),
        ("/v1/drain", {"nodes": "two"}, 400, "bad_request", "did you mean 'node'?"),
        ("/v1/drain", {"node": "two", "reason": "a\nb"}, 400, "bad_request", "control characters"),
        ("/v1/drain", {"node": "nobody"}, 404, "no_such_node", "no node"),
        ("/v1/drain", {"backend": "10.0.0.1"}, 400, "bad_request", "no port"),
        ("/v1/drain", {"backend": "10.0.0:1"}, 400, "bad_request", "not an IP address"),
        ("/v1/drain", {"backend": "host:1"}, 404, "no_such_backend", "no backend host:1"),
        ("/v1/drain", {"backend": "10.9.9.9:1"}, 404, "no_such_backend", "behind any VIP"),
        ("/v1/drain", {"backend": "10.0.0.1:8080", "vip": "tcp://11.0.0.9:1"}, 404, "no_such_vip", "no VIP"),
        ("/v1/drain", {"backend": "10.0.0.1:9090", "vip": "tcp://11.0.0.1:80"}, 404, "no_such_backend", "tcp://11.0.0.1:80"),
        ("/v1/weight", {"backend": "10.0.0.1:8080"}, 400, "bad_request", "weight is missing"),
        ("/v1/weight", {"backend": "10.0.0.1:8080", "weight": 65536}, 400, "bad_request", "0 to 65535"),
        ("/v1/weight", {"backend": "10.0.0.1:8080", "weight": True}, 400, "bad_request", "0 to 65535"),
        ("/v1/reload", {"now": 1}, 400, "bad_request", "unknown key"),
        ("/v1/confirm", {"namespace": "x", "id": "0" * 16}, 404, "no_such_thing", "no namespace"),
        ("/v1/confirm", {"id": "0" * 16}, 409, "not_now", "nothing is held back"),
        ("/v1/confirm", {}, 400, "bad_request", "id is missing: name the plan to confirm"),
        ("/v1/confirm", {"id": "0" * 15}, 400, "bad_request", "16 hexadecimal digits"),
        ("/v1/confirm", {"id": 7}, 400, "bad_request", "id"),
    ],
)
@pytest.mark.trio
async def test_invalid_requests_are_explained(
    tmp_path: Path, *, path: str, body: object, status: int, code: str, said: str
) -> None:
    double = Double()
    async with unix_api(tmp_path, double) as (client, _):
        answered, error = await refused(client, "POST", path, body=body)
    assert (answered, error["code"]) == (status, code)
    assert said in error["message"]
    assert double.done == []


@pytest.mark.trio
async def test_errors_without_a_route_look_like_the_others(tmp_path: Path) -> None:
    async with unix_api(tmp_path, Double()) as (client, _):
        status, error = await refused(client, "GET", "/v1/nothing")
        assert (status, error["code"]) == (404, "not_found")
        status, error = await refused(client, "DELETE", "/v1/status", headers={"content-type": "application/json"})
        assert (status, error["code"], error["hint"]) == (405, "wrong_method", "use GET, HEAD")
        status, error = await refused(client, "POST", "/v1/drain", body={}, headers={"content-type": "text/plain"})
        assert (status, error["code"]) == (415, "not_json")
        status, error = await refused(client, "POST", "/v1/drain", body={"reason": "x" * 70_000})
        assert (status, error["code"]) == (413, "too_large")


@pytest.mark.trio
async def test_a_push_is_all_or_nothing(tmp_path: Path) -> None:
    double = Double()
    vip = {"listen": "tcp://11.0.0.1:80", "backend": [{"address": "10.0.0.5", "port": 8080}]}
    async with unix_api(tmp_path, double) as (client, _):
        said = await client.json("PUT", "/v1/sources/pushed", body={"version": 1, "vip": [vip]})
        assert (said["changed"], said["vips"]) == (True, 1)
        status, error = await refused(client, "PUT", "/v1/sources/pushed", body={"vip": [vip, {**vip, "listen": "11"}]})
        assert (status, error["code"]) == (422, "no_vips")
        assert "vip[1].listen" in error["message"]
        bad = [{**vip, "listen": f"tcp://11.0.0.{number}:0"} for number in range(1, 30)]
        status, error = await refused(client, "PUT", "/v1/sources/pushed", body={"vip": [vip, *bad]})
        assert status == 422
        assert error["message"].startswith("the document has 29 errors: ")
        assert all(f"vip[{number}].listen: " in error["message"] for number in range(1, 21))
        assert error["message"].endswith("; and 9 more")
        status, error = await refused(client, "PUT", "/v1/sources/other", body={})
        assert (status, error["code"], error["hint"][:20]) == (404, "no_such_source", "push sources: pushed")
    assert [name for name, *_ in double.done] == ["push"]


@pytest.mark.trio
async def test_internal_errors_use_the_error_format(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    double = Double()
    double.plain_config = lambda: 1 / 0  # type: ignore[method-assign,assignment,return-value]
    async with unix_api(tmp_path, double) as (client, _):
        status, error = await refused(client, "GET", "/v1/config")
        assert (status, error["code"]) == (500, "internal")
        assert "ZeroDivisionError" not in json.dumps(error)
        assert (await client.json("GET", "/v1/status"))["version"] == 1
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.trio
async def test_a_vanished_target_can_be_undrained(tmp_path: Path) -> None:
    """Marks outlive what they are about."""
    gone, node = BackendKey("10.9.9.9", 1), NodeId(bytes(15) + b"\x63")
    mark, vip = Override("root", 0.0), VIPKey.tcp("11.9.9.9", 9)
    seen = observation(node_drains={node: mark}, backend_drains={(vip, gone): mark}, weights={(None, gone): (1, mark)})
    double = Double(seen)
    async with unix_api(tmp_path, double) as (client, _):
        await client.json("POST", "/v1/undrain", body={"node": str(node)})
        await client.json("POST", "/v1/undrain", body={"backend": str(gone), "vip": str(vip)})
        await client.json("POST", "/v1/weight", body={"backend": str(gone), "weight": None})
    assert [target for _, target, *_ in double.done] == [node, (vip, gone), (None, gone)]


@pytest.mark.trio
async def test_any_valid_vip_spelling_is_accepted(tmp_path: Path) -> None:
    six, backend = VIPKey.tcp("fd00::1", 80), BackendKey("10.9.9.9", 1)
    double = Double(observation(backend_drains={(six, backend): Override("root", 0.0)}))
    async with unix_api(tmp_path, double) as (client, _):
        body = {"backend": str(backend), "vip": "tcp://[FD00:0::0:1]:80"}
        await client.json("POST", "/v1/undrain", body=body)
        assert double.done[0][1] == (six, backend)
        for text in ("tcp://[fd00::2]:80", "tcp://[fd00::1]", "fd00::1"):
            status, error = await refused(client, "POST", "/v1/undrain", body={**body, "vip": text})
            assert (status, error["code"]) == (404, "no_such_vip")


@pytest.mark.trio
async def test_two_nodes_of_one_name_are_told_apart_by_their_ids(tmp_path: Path) -> None:
    seen = observation()
    twin = replace(seen.members[OTHER], record=record(DEAD, "two", "10.0.0.3"))
    async with unix_api(tmp_path, Double(observation(members={**seen.members, DEAD: twin}))) as (client, _):
        status, error = await refused(client, "POST", "/v1/drain", body={"node": "two"})
        assert (status, error["code"]) == (409, "ambiguous")
        await client.json("POST", "/v1/drain", body={"node": str(DEAD)})
        labels = {member["id"]: member["label"] for member in (await client.json("GET", "/v1/members"))["members"]}
        await client.json("POST", "/v1/drain", body={"node": labels[str(OTHER)]})


@pytest.mark.trio
async def test_a_node_cannot_take_another_ones_id_for_its_name(tmp_path: Path) -> None:
    seen = observation()
    liar = replace(seen.members[DEAD], record=record(DEAD, str(OTHER), "10.0.0.3"))
    double = Double(observation(members={**seen.members, DEAD: liar}))
    async with unix_api(tmp_path, double) as (client, _):
        await client.json("POST", "/v1/drain", body={"node": str(OTHER)})
    assert double.done[0][1] == OTHER


@pytest.mark.trio
@pytest.mark.parametrize("body", [b"\xff", b'{"node":"two","node":"one"}', b"[" * 50_000, b'{"reason":"\\ud800","node":"two"}'])
async def test_non_json_bodies_are_rejected(tmp_path: Path, body: bytes) -> None:
    double = Double()
    async with unix_api(tmp_path, double), await trio.open_unix_socket(str(tmp_path / "api.sock")) as stream:
        await stream.send_all(http("POST", "/v1/drain", body, Content_Type="application/json; charset=utf-8"))
        status, _, said = await answered(stream)
    assert (status, json.loads(said)["error"]["code"]) == (400, "bad_request")
    assert double.done == []


@pytest.mark.trio
async def test_a_malformed_pushed_document_is_rejected(tmp_path: Path) -> None:
    async with unix_api(tmp_path, Double()) as (client, _):
        status, error = await refused(client, "PUT", "/v1/sources/pushed", body={"version": 2})
        assert (status, error["code"]) == (422, "no_vips")
        assert "version 2 is not supported" in error["message"]
        async with client.stream("HEAD", "/v1/events") as response:
            assert response.headers["content-type"].startswith("text/event-stream")
        seen = observation(cluster="\ud83d")
        assert json.loads(dump(status_view(seen)))["cluster"] == "\ud83d"  # half a character is escaped, not refused


@pytest.mark.trio
async def test_backends_since_lists_only_changes(tmp_path: Path) -> None:
    double = Double()
    async with unix_api(tmp_path, double) as (client, _):
        first = await client.json("GET", "/v1/backends")
        assert (first["since"], first["gone"], len(first["vips"])) == (None, [], 2)
        same = await client.json("GET", f"/v1/backends?since={first['at']}")
        assert (same["since"], same["vips"], same["at"]) == (first["at"], [], first["at"])
        asked = await client.json("GET", f"/v1/backends?since={first['at']}&of={WEB}&of={WEB}&of=x&of=tcp://11.9.9.9:1")
        assert (asked["vips"], asked["gone"]) == (first["vips"][:1], [])
        web, named = double.seen.desired.resolutions.values()
        double.seen = replace(double.seen, desired=replace(double.seen.desired, resolutions={WEB: replace(web)}))
        then = await client.json("GET", f"/v1/backends?since={first['at']}")
        assert ([vip["vip"] for vip in then["vips"]], then["gone"]) == ([str(WEB)], [str(named.vip.key)])
        assert [row["state"] for row in then["vips"][0]["backends"]] == ["in", "held", "out"]
        unknown = await client.json("GET", "/v1/backends?since=x-1")
        assert (unknown["since"], len(unknown["vips"]), unknown["at"]) == (None, 1, then["at"])


@pytest.mark.trio
async def test_statistics_list_backends_of_selected_vips(tmp_path: Path) -> None:
    async with unix_api(tmp_path, Double()) as (client, _):
        asked = [await client.json("GET", f"/v1/statistics{query}") for query in ("", f"?of=x&of={WEB}", "?of=")]
    assert [len(request["services"][0]["backends"]) for request in asked] == [1, 1, 0]
    assert [request["services"][0]["connections_total"] for request in asked] == [20] * 3


@pytest.mark.trio
async def test_an_empty_filter_does_not_match_services_without_a_vip(tmp_path: Path) -> None:
    async with unix_api(tmp_path, Double(observation(desired=DesiredState()))) as (client, _):
        (service,) = (await client.json("GET", "/v1/statistics?of="))["services"]
    assert (service["vip"], service["backends"]) == ("", [])


@pytest.mark.trio
async def test_a_push_is_parsed_outside_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    in_loop = []

    def parse(*_: str) -> object:
        in_loop.append(trio.lowlevel.in_trio_run())
        return {}

    monkeypatch.setattr("pyminuteman.server.requests.parse", parse)
    async with unix_api(tmp_path, Double()) as (client, _):
        await client.json("PUT", "/v1/sources/pushed", body={"vip": []})
    assert in_loop == [False]
