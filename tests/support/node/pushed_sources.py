"""Daemons with a push source, and the VIPs that they accept or refuse."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from pyminuteman.config.load import load_config
from pyminuteman.kv import SharedKey
from pyminuteman.node import open_node
from pyminuteman.node.node import Parts, parts_of
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.views.problems import problems
from pyminuteman.vips.model import VIP, Backend, VIPKey

WEB = VIP(VIPKey.tcp("11.0.0.1", 80), (Backend("10.0.0.5", 8080),))
PUSH = 'source = [{ name = "apps", place = "push:" }]'
FLAG = SharedKey.flag("operator-source/apps")


@asynccontextmanager
async def daemon(directory: Path, text: str = "", contact: Parts | None = None) -> AsyncIterator[Parts]:
    """A node that is configured as a daemon is. It has a file source with nothing in it, unless the text names sources."""
    await trio.Path(directory).mkdir(exist_ok=True)
    (directory / "empty.toml").write_text("vip = []\n")
    if "source = [" not in text:
        text += f'\nsource = [{{ name = "files", place = "file:{directory}/empty.toml" }}]'
    contacts = "" if contact is None else f'"{contact.runner.membership.me.endpoint}"'
    (directory / "config.toml").write_text(
        f'node = {{ name = "{directory.name}", bind = "127.0.0.1:0", state_directory = "{directory}" }}\n'
        f'cluster = {{ insecure = true, contacts = [{contacts}] }}\napi.socket = "{directory}/api.sock"\n'
        f'ipvs.managed = ["11.0.0.0/8"]\n{text}\n'
    )
    async with open_node(settings=load_config(directory / "config.toml"), kernel=FakeKernel(real_checks=False)) as node:
        yield parts_of(node)


def accepted(node: Parts) -> set[str]:
    return {str(claim.vip.key) for claim in node.runner.parts.builder.judgement.accepted}


def refused(node: Parts) -> set[str]:
    return {str(refusal.vip) for refusal in node.runner.parts.builder.judgement.refusals}


async def texts(node: Parts, kind: str) -> str:
    return "\n".join(problem.text for problem in problems(await node.status.observe()) if problem.kind == kind)
