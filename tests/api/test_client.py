"""The client of the command line: against the real server in a thread, and against what is no daemon."""

import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyminuteman._system.http_server import ServerLimits
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonForbidden, DaemonRefused, DaemonUnreachable
from pyminuteman.cli.exit_codes import FAILED, NOT_PERMITTED, UNAVAILABLE, code_for
from tests.api.double import OTHER
from tests.api.running import OK, Running, answering
from tests.support.tools import USER
from tests.support.waiting import PATIENCE_SECONDS, until


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    found = Running(tmp_path / "api.sock")
    yield found
    found.end()


def test_client_reads_and_makes_changes(running: Running) -> None:
    with DaemonClient(running.path) as client:
        assert client.get("/v1/status")["node"]["name"] == "one"
        assert client.get("/v1/events", {"format": "json", "since": "0"})["events"] == []
        assert "minuteman_build_info" in client.text("/metrics")
        assert client.post("/v1/drain", {"node": "two", "reason": "disk"})["done"]
        assert client.post("/v1/reload")["changes"] == ['log.level: "info" -> "debug"']
        assert client.push("pushed", {"vip": []})["vips"] == 0
        assert running.api.metrics()["connections_total"] == 1
    assert running.double.done[0] == ("drain", OTHER, USER, "disk")


def test_client_raises_for_rejected_requests(running: Running) -> None:
    with DaemonClient(running.path) as client:
        with pytest.raises(DaemonRefused, match='there is no node "nobody"; see /v1/members') as caught:
            client.post("/v1/drain", {"node": "nobody"})
        assert (caught.value.status, caught.value.code, code_for(caught.value)) == (404, "no_such_node", FAILED)
        with pytest.raises(DaemonRefused):
            client.push("a/b", {})
        assert client.get("/v1/status")  # the connection is still good


def test_events_as_they_happen_until_the_daemon_ends(running: Running) -> None:
    with DaemonClient(running.path) as client:
        running.double.events.add("member_up", "before")  # nobody else looks at the log yet
        found = client.events(since=0, life="0" * 16)
        assert next(found) == {"kind": "hello", "life": "0" * 16, "id": 0, "oldest": 1, "newest": 1}
        assert next(found)["text"] == "before"
        running.tell("member_down", "two")
        event = next(found)
        assert (event["id"], event["kind"], event["text"]) == (2, "member_down", "two")
        running.end()
        assert list(found) == []


def test_client_reopens_a_closed_connection(tmp_path: Path) -> None:
    running = Running(tmp_path / "api.sock", ServerLimits(idle_seconds=0.05))
    try:
        with DaemonClient(running.path) as client:
            client.get("/v1/status")
            until(lambda: not running.api.metrics()["connections_open"])
            assert client.get("/v1/status")["version"] == 1
            until(lambda: not running.api.metrics()["connections_open"])
            client.drain(node="two")
    finally:
        running.end()


def test_client_without_a_daemon(tmp_path: Path) -> None:
    with DaemonClient(tmp_path / "api.sock") as client, pytest.raises(DaemonUnreachable, match="no daemon runs here") as caught:
        client.get("/v1/status")
    assert code_for(caught.value) == UNAVAILABLE
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(tmp_path / "dead.sock"))
        with DaemonClient(tmp_path / "dead.sock") as client, pytest.raises(DaemonUnreachable, match="no daemon listens"):
            client.post("/v1/reload")
    with DaemonClient(tmp_path / ("x" * 200)) as client, pytest.raises(DaemonUnreachable, match="cannot be reached"):
        client.get("/")


@pytest.mark.parametrize(
    ("answer", "error", "said"),
    [
        (b"", DaemonUnreachable, "request to the daemon at .* failed"),
        (b"SSH-2.0\r\n", DaemonUnreachable, "request to the daemon at .* failed"),
        (OK % (2, b"no"), DaemonUnreachable, "is not minuteman"),
        (OK % (9, b"no"), DaemonUnreachable, "request to the daemon at .* failed"),
        (b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n", DaemonForbidden, "run this as root"),
        (b"HTTP/1.1 500 Oops\r\nContent-Length: 2\r\n\r\n[]", DaemonRefused, "it answered 500"),
    ],
)
def test_client_rejects_malformed_responses(tmp_path: Path, answer: bytes, error: type[Exception], said: str) -> None:
    thread = answering(tmp_path / "s", answer)
    with DaemonClient(tmp_path / "s", timeout_seconds=PATIENCE_SECONDS) as client, pytest.raises(error, match=said):
        client.get("/v1/status")
    thread.join(PATIENCE_SECONDS)


def test_a_change_is_not_made_twice(tmp_path: Path) -> None:
    """The daemon takes the change on a connection that was in use, and closes it without an answer."""
    requests: list[bytes] = []

    def serve() -> None:
        with listener.accept()[0] as connection:
            requests.append(connection.recv(65536))
            connection.sendall(OK % (2, b"{}"))
            requests.append(connection.recv(65536))
        with listener.accept()[0] as connection:
            requests.append(connection.recv(65536))

    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        with DaemonClient(tmp_path / "s", timeout_seconds=PATIENCE_SECONDS) as client:
            client.get("/v1/status")
            with pytest.raises(DaemonUnreachable, match="the change may have been made"):
                client.post("/v1/reload")
            with pytest.raises(DaemonUnreachable, match="retry, and check its log"):
                client.get("/v1/status")
        thread.join(PATIENCE_SECONDS)
    assert [request.split()[0] for request in requests] == [b"GET", b"POST", b"GET"]


def test_permission_denied_differs_from_unreachable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def connect(*_: object) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("socket.socket.connect", connect)
    with DaemonClient(tmp_path / "s") as client, pytest.raises(DaemonForbidden, match="as root, or as a member") as caught:
        client.get("/v1/status")
    assert code_for(caught.value) == NOT_PERMITTED


def test_client_avoids_slow_imports() -> None:
    code = (
        "import pyminuteman.api.client, sys; print(*[name for name in ('trio', 'httpx2', 'starlette') if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == ""


def test_client_raises_for_a_broken_stream(tmp_path: Path) -> None:
    chunk = b'id: 1\nevent: sync\ndata: {"id": 1, "kind": "sync"}\n\n'
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    for number, (rest, said) in enumerate(
        (
            (b"0\r\n\r\n", "closed the event stream unexpectedly"),
            (b"5\r\nid", "closed the event stream unexpectedly|request to the daemon at .* failed"),
        )
    ):
        path = tmp_path / f"s{number}"
        thread = answering(path, head + b"%x\r\n%b\r\n" % (len(chunk), chunk) + rest)
        with DaemonClient(path, timeout_seconds=PATIENCE_SECONDS) as client:
            found = client.events()
            assert next(found)["kind"] == "sync"
            with pytest.raises(DaemonUnreachable, match=said):
                next(found)
        thread.join(PATIENCE_SECONDS)


def test_an_answer_of_unknown_length_is_not_read(tmp_path: Path) -> None:
    thread = answering(tmp_path / "s", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n1\r\n0\r\n\r\n")
    with (
        DaemonClient(tmp_path / "s", timeout_seconds=PATIENCE_SECONDS) as client,
        pytest.raises(DaemonUnreachable, match="Content-Length is missing"),
    ):
        client.get("/v1/status")
    thread.join(PATIENCE_SECONDS)
