"""Debian's PostgreSQL on the machines of a test, a stand-in for Patroni's role endpoint, and clients with the real libpq."""

import contextlib
import ctypes
import functools
import socket
import threading
from pathlib import Path

from pyminuteman.host.netns.namespaces import in_namespace
from tests.support.listeners import end_listener
from tests.support.tools import missing

_CONNECTION_OK = 0
_COMMAND_OK, _TUPLES_OK = 1, 2


def programs() -> Path:
    """The directory of the server's programs, which Debian keeps out of the PATH."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    return found[-1].parent if found else missing("PostgreSQL (apt-get install postgresql)")


@functools.cache
def _libpq() -> ctypes.CDLL:
    library = ctypes.CDLL("libpq.so.5")
    pointer, text, number = ctypes.c_void_p, ctypes.c_char_p, ctypes.c_int
    for name, result, *arguments in (
        ("PQconnectdb", pointer, text),
        ("PQstatus", number, pointer),
        ("PQerrorMessage", text, pointer),
        ("PQfinish", None, pointer),
        ("PQexec", pointer, pointer, text),
        ("PQresultStatus", number, pointer),
        ("PQntuples", number, pointer),
        ("PQgetvalue", text, pointer, number, number),
        ("PQclear", None, pointer),
    ):
        function = getattr(library, name)
        function.restype, function.argtypes = result, arguments
    return library


class DatabaseError(Exception):
    """A connection or a statement failed. The message is libpq's."""


class Connection(contextlib.AbstractContextManager["Connection"]):
    """A connection from the network namespace at a path. Starting psql for each statement would be too slow for a load."""

    def __init__(self, netns: str, settings: str) -> None:
        self._handle = in_namespace(
            netns, lambda: _libpq().PQconnectdb(f"{settings} sslmode=disable gssencmode=disable".encode())
        )
        if _libpq().PQstatus(self._handle) != _CONNECTION_OK:
            with self:
                raise self._error()

    def __exit__(self, *_: object) -> None:
        _libpq().PQfinish(self._handle)

    def run(self, statement: str) -> str:
        """The first value of the result, if there is one."""
        library = _libpq()
        result = library.PQexec(self._handle, statement.encode())
        try:
            if library.PQresultStatus(result) not in {_COMMAND_OK, _TUPLES_OK}:
                raise self._error()
            return str(library.PQgetvalue(result, 0, 0).decode()) if library.PQntuples(result) else ""
        finally:
            library.PQclear(result)

    def _error(self) -> DatabaseError:
        return DatabaseError(_libpq().PQerrorMessage(self._handle).decode())


class RoleEndpoint(contextlib.AbstractContextManager["RoleEndpoint"]):
    """Like Patroni's REST API, it answers ``/primary`` and ``/replica`` with 200 in that role, and else with 503.

    The test sets ``role``.
    """

    def __init__(self, netns: str, role: str) -> None:
        self.role = role
        self._listener = in_namespace(netns, lambda: socket.create_server(("", 8008)))
        threading.Thread(target=self._serve, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        end_listener(self._listener)

    def _serve(self) -> None:
        with contextlib.suppress(OSError):  # it was ended
            while True:
                with self._listener.accept()[0] as connection, contextlib.suppress(OSError):
                    is_asked_for = connection.recv(4096).startswith(f"GET /{self.role} ".encode())
                    status = "200 OK" if is_asked_for else "503 Service Unavailable"
                    connection.sendall(f"HTTP/1.0 {status}\r\n\r\n".encode())
