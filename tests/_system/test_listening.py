"""Sockets that listen, and what is in their place already."""

import errno
import os
import socket
import stat
from contextlib import ExitStack
from pathlib import Path

import pytest

from pyminuteman._system.listening import SocketProbeError, listening_tcp, listening_unix
from tests.support.waiting import PATIENCE_SECONDS


def test_a_dead_processes_socket_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    with listening_unix(path) as listener, socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        listener.accept()[0].close()
    assert not path.exists()


@pytest.mark.parametrize("umask", [0, 0o077])
def test_the_socket_is_for_owner_and_group_whatever_the_umask(tmp_path: Path, umask: int) -> None:
    path = tmp_path / "socket"
    before = os.umask(umask)
    try:
        with listening_unix(path, os.getgid()):
            assert stat.S_IMODE(path.stat().st_mode) == 0o660
            assert path.stat().st_gid == os.getgid()
    finally:
        os.umask(before)


def test_a_socket_with_a_full_backlog_is_in_use(tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with ExitStack() as stack:
        busy = stack.enter_context(socket.socket(socket.AF_UNIX))
        busy.bind(str(path))
        busy.listen(0)
        kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
        while stack.enter_context(socket.socket(socket.AF_UNIX, kind)).connect_ex(str(path)) == 0:
            pass  # until its queue is full
        with pytest.raises(OSError, match="in use") as caught, listening_unix(path):
            pass
        assert caught.value.errno == errno.EADDRINUSE
        assert path.exists()


def test_a_socket_that_cannot_be_probed_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as another:
        another.bind(str(path))
        with pytest.raises(SocketProbeError), listening_unix(path):
            pass
    assert path.exists()


def test_what_is_no_socket_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "socket"
    path.symlink_to(tmp_path / "nowhere")
    with pytest.raises(FileExistsError), listening_unix(path):
        pass
    assert path.is_symlink()


def test_the_socket_of_a_successor_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "socket"
    with listening_unix(path):
        path.unlink()
        with socket.socket(socket.AF_UNIX) as successor:
            successor.bind(str(path))
    assert path.exists()


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_port_cannot_be_bound_twice(address: str) -> None:
    with listening_tcp(address, 0) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(OSError, match="in use"), listening_tcp(address, port):
            pass
        with socket.create_connection((address, port), timeout=PATIENCE_SECONDS):
            listener.accept()[0].close()
