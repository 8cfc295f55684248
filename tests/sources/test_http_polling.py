"""When the HTTP source asks, and what it keeps when the answer is bad. All times are the defaults."""

import json
import ssl
from dataclasses import replace
from pathlib import Path

import pytest
import trio
import trustme

from pyminuteman.sources.http import HttpSource
from tests.sources.unix_server import collecting, gaps, serving, weights
from tests.support.servers.http_double import Fault, Reply, Request
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

URL = "http://vips.invalid/vips.json?team=7"


class Document:
    """A document of one VIP. Its ETag is the address of its backend."""

    def __init__(self) -> None:
        self.backend = "10.0.0.1"
        self.faults: list[Fault] = []

    async def handle(self, request: Request, reply: Reply) -> None:
        fault, tag = self.faults.pop(0) if self.faults else None, f'"{self.backend}"'
        body = json.dumps(
            {"vip": [{"listen": "tcp://11.0.0.1:80", "backend": [{"address": self.backend, "port": 80}]}]}
        ).encode()
        if fault is not None and fault.status:
            await reply.send(fault.status, fault.body, fault.headers)
        elif fault is None and request.headers.get("if-none-match") == tag:
            await reply.send(304)
        else:
            await reply.send(200, body, {"etag": tag}, fault)


@on_virtual_clock
async def test_the_document_is_polled_with_its_etag(tmp_path: Path) -> None:
    document = Document()
    async with serving(document.handle, tmp_path) as server, collecting(source := HttpSource(URL, server.http)) as states:
        await trio.sleep(25)
        assert (source.status.counters["not_modified"], source.status.failures) == (2, 0)
        document.backend = "10.0.0.2"
        await until_async(lambda: len(states) == 2)
        assert list(map(weights, states)) == [{"10.0.0.1": 1}, {"10.0.0.2": 1}]
        assert all(9 <= gap <= 10 for gap in gaps(server.requests))
        assert {request.target for request in server.requests} == {"/vips.json?team=7"}


@pytest.mark.parametrize(
    "fault",
    [
        Fault(status=500),
        Fault(status=404),
        Fault(status=302, headers={"location": "/other"}),
        Fault(cut_after=20),
        Fault(end_after=20),
        Fault(piece=1, pause_seconds=5),
    ],
)
@on_virtual_clock
async def test_a_bad_answer_changes_nothing_and_the_document_is_fetched_again(tmp_path: Path, fault: Fault) -> None:
    document = Document()
    async with serving(document.handle, tmp_path) as server, collecting(source := HttpSource(URL, server.http)) as states:
        await until_async(lambda: states)
        document.backend, document.faults = "10.0.0.2", [fault]
        await until_async(lambda: source.status.counters["failures"] and len(states) == 2, seconds=75)
        assert list(map(weights, states)) == [{"10.0.0.1": 1}, {"10.0.0.2": 1}]
        assert (source.status.failures, source.status.reason) == (0, "")


@on_virtual_clock
async def test_a_vip_that_becomes_invalid_keeps_its_backends(tmp_path: Path) -> None:
    document = Document()
    async with serving(document.handle, tmp_path) as server, collecting(HttpSource(URL, server.http)) as states:
        await until_async(lambda: states)
        document.backend = "10.0.0.999"
        await until_async(lambda: states[-1].problems)
        assert weights(states[-1]) == {"10.0.0.1": 1}


@on_virtual_clock
async def test_retries_slow_down_and_retry_after_is_honoured_for_up_to_ten_minutes(tmp_path: Path) -> None:
    document = Document()
    document.faults = [
        Fault(status=304),
        *(Fault(status=503, headers={"retry-after": text}) for text in ("0", "0", "90", "9999")),
    ]
    async with serving(document.handle, tmp_path) as server, collecting(source := HttpSource(URL, server.http)) as states:
        await trio.sleep(600)
        assert (source.status.failures, source.status.failing_since, states) == (5, 0, [])
        await until_async(lambda: states, seconds=100)
        for gap, (low, high) in zip(gaps(server.requests), ((0.5, 1), (1, 2), (2, 4), (89, 91), (599, 601)), strict=True):
            assert low <= gap <= high


@on_virtual_clock
async def test_a_renewed_ca_file_is_loaded_after_a_failure(tmp_path: Path) -> None:
    old, new, tls = trustme.CA(), trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    new.issue_cert("vips.invalid").configure_cert(tls)
    old.cert_pem.write_to_path(ca_file := tmp_path / "ca.pem")
    async with serving(Document().handle, tmp_path, tls) as server:
        source = HttpSource("https://vips.invalid/", replace(server.http, ca_file=ca_file))
        async with collecting(source) as states:
            await until_async(lambda: source.status.failures)
            assert not server.requests
            new.cert_pem.write_to_path(ca_file)
            await until_async(lambda: states)
