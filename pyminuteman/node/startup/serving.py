"""Serves the daemon's API, metrics and web page for a node inside a program."""

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace

from pyminuteman.config.description import describe
from pyminuteman.node.node import Parts
from pyminuteman.node.startup.socket_directory import make_directories
from pyminuteman.sources.base import SourceState


def serving(parts: Parts, client_sources: Sequence[str]) -> AbstractAsyncContextManager[object]:
    """A context manager that serves the API. Unlike the daemon it does not retry, because the program can be told."""
    from pyminuteman.server.application import open_api  # noqa: PLC0415 - it needs an extra
    from pyminuteman.server.page import WebPage  # noqa: PLC0415

    config = parts.configurator.config
    for name in client_sources:
        parts.commands.push(name, SourceState())  # or wait_balanced would wait for the first client
    # Only these take pushes: a client must not replace the VIPs of set_vips behind the program's back.
    # "embedded" keeps 'minuteman leave' from signalling the program.
    node = replace(
        parts.api(), plain_config=lambda: describe(config) | {"embedded": True}, pushed_sources=lambda: client_sources
    )
    make_directories(config.api.socket)
    return open_api(node, config.api, page=WebPage())
