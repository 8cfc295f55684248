"""Serves the daemon's API, metrics and web page for a node inside a program."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager

from pyminuteman.config.description import describe
from pyminuteman.controller.running_node import RunningNode
from pyminuteman.node.node import Parts
from pyminuteman.node.socket_directory import make_directories


class _ProgramAPI(RunningNode):
    @property
    def pushed_sources(self) -> Sequence[str]:
        return ()  # a client must not replace the VIPs of set_vips behind the program's back


def serving(parts: Parts) -> AbstractAsyncContextManager[object]:
    """A context manager that serves the API. Unlike the daemon it does not retry, because the program can be told."""
    from pyminuteman.api.application import open_api  # noqa: PLC0415 - it needs an extra
    from pyminuteman.api.page import WebPage  # noqa: PLC0415

    config = parts.configurator.config
    node = _ProgramAPI(**vars(parts.running))
    node.plain = lambda: describe(config) | {"embedded": True}  # so that 'minuteman leave' does not signal the program
    make_directories(config.api.socket)
    return open_api(node, config.api, page=WebPage())
