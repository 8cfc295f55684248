"""The benchmark of changes puts a node together from its parts, so it breaks when one of them changes."""

from __future__ import annotations

import socket
from typing import NoReturn

import pytest
import trio

from benchmarks import changes


def test_each_kind_of_change_reaches_the_kernel_and_no_backend_is_contacted(monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[object] = []

    def refuse(*arguments: object, **_options: object) -> NoReturn:
        opened.append(arguments)
        raise OSError("the benchmark opened a socket")

    async def measure() -> dict[str, list[changes.Change]]:
        with monkeypatch.context() as patch, trio.fail_after(120):  # trio has its own sockets by now
            patch.setattr(socket.socket, "__init__", refuse)
            return await changes.measure(1000, "own", changes.KINDS, 2, None)

    found = trio.run(measure)
    assert {kind: len(measured) for kind, measured in found.items()} == dict.fromkeys(changes.KINDS, 2)
    assert all(change.to_kernel > 0 for measured in found.values() for change in measured)
    assert not opened
