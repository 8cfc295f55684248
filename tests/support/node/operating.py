"""Serves a node's API, and runs commands against it."""

from dataclasses import replace
from functools import partial

import pytest
import trio

from pyminuteman.api.options import ApiOptions
from pyminuteman.config.description import describe
from pyminuteman.node.node import parts_of
from pyminuteman.server.application import open_api
from tests.cli.conftest import Console
from tests.support.host_namespaces import own_namespace


@pytest.fixture(autouse=True)
def nowhere():
    """Checks and probes of the backends in these tests find no route."""
    with own_namespace():
        yield


def serving(node, directory):
    parts = parts_of(node)
    return open_api(
        replace(parts.api(), plain_config=lambda: describe(parts.configurator.config)),
        ApiOptions(socket=directory / "api.sock"),
    )


async def minuteman(directory, *words, expect=0):
    run = partial(Console(directory), *words, "--socket", str(directory / "api.sock"), expect=expect, group="")
    return (await trio.to_thread.run_sync(run)).output
