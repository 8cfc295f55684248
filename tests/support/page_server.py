"""The page as a daemon would serve it, with a made-up cluster behind: real sockets on loopback, and faults as the test says."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

from pyminuteman.server.auth import CONTENT_SECURITY_POLICY
from pyminuteman.server.page import WebPage
from tests.support.page_cluster import PageCluster


class PageServer:
    """``cluster`` may be changed, or replaced, at any time."""

    def __init__(self, cluster: PageCluster) -> None:
        self.cluster = cluster
        self._page = WebPage()
        self.failing: set[str] = set()
        """Paths that are answered with status 503."""
        self.hanging: set[str] = set()
        """Paths whose answers wait until they are taken out of this set; call :meth:`wake` then."""
        self.unreachable = False
        """Every connection is closed without an answer."""
        self.faults = False
        """Whether the console may speak of requests that failed."""
        self.asked: list[str] = []
        self.changed = threading.Condition()
        self._told: dict[str, dict[str, str]] = {}
        self.port = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    def wake(self) -> None:
        """Let the requests that hang look again whether they must."""
        with self.changed:
            self.changed.notify_all()

    def page(self) -> bytes:
        return self._page.render(**self.cluster.parts(), at=datetime.now(UTC)).encode()

    def _since(self, body: dict[str, Any], since: str, of: list[str]) -> dict[str, Any]:
        """What has changed of the VIPs, as far as that answer is known."""
        vips = {vip["vip"]: json.dumps(vip) for vip in body["vips"]}
        before, at = self._told.get(since), f"x-{len(self._told)}"
        self._told[at] = vips
        if before is None:
            return {**body, "at": at, "since": None, "gone": []}
        changed = [json.loads(vip) for key, vip in vips.items() if before.get(key) != vip or key in of]
        return {**body, "vips": changed, "at": at, "since": since, "gone": [key for key in before if key not in vips]}

    def answer(self, path: str, query: dict[str, list[str]]) -> tuple[str, bytes] | None:
        if path == "/":
            return "text/html; charset=utf-8", self.page()
        if path.startswith("/web/"):
            asset = self._page.files.get(path.removeprefix("/web/"))
            return None if asset is None else (asset.media_type, asset.content)
        if path == "/v1/events":
            return "application/json", json.dumps(
                self.cluster.since_event(int(query["since"][0]), query.get("life", [""])[0])
            ).encode()
        name = path.removeprefix("/v1/")
        if name not in ("status", "members", "topology", "backends", "statistics", "history"):
            return None
        body: dict[str, Any] = getattr(self.cluster, name)()
        if name == "backends":
            body = self._since(body, query.get("since", [""])[0], query.get("of", []))
        return "application/json", json.dumps(body).encode()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: _Server

    def do_GET(self) -> None:
        page = self.server.page
        page.asked.append(self.path)
        parts = urlsplit(self.path)
        query = parse_qs(parts.query)
        with page.changed:
            page.changed.wait_for(lambda: parts.path not in page.hanging or page.unreachable)
        if page.unreachable:
            self.close_connection = True
            return
        if parts.path in page.failing:
            self._send(503, "application/json", b'{"error":{"code":"busy","message":"the table is being read","hint":""}}')
        elif (found := page.answer(parts.path, query)) is None:
            self._send(404, "application/json", b'{"error":{"code":"not_found","message":"no such thing","hint":""}}')
        else:
            self._send(200, *found)

    def _send(self, status: int, media_type: str, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", media_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-cache")
        self.send_header("Content-Security-Policy", CONTENT_SECURITY_POLICY)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """The test has the list of what was asked."""


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = False

    def __init__(self, page: PageServer) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.page = page
        page.port = self.server_address[1]

    def handle_error(self, *_: object) -> None:
        """The browser hung up."""


@contextmanager
def page_server(cluster: PageCluster) -> Iterator[PageServer]:
    page = PageServer(cluster)
    server = _Server(page)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
    thread.start()
    try:
        yield page
    finally:
        page.unreachable = True
        page.wake()
        server.shutdown()
        thread.join()
        server.server_close()
