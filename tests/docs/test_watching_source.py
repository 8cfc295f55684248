"""The guide's watching source reports a broken answer and a stalled registry, keeps its state, and recovers."""

from pathlib import Path

import trio

from pyminuteman.sources.options import SourceSpec
from tests.sources.unix_server import collecting
from tests.support.documents import blocks
from tests.support.virtual_time import on_virtual_clock

CODE = {
    section: "\n".join(lines)
    for section, language, _, lines in blocks(Path(__file__).parents[2] / "docs/sources/your-own.md")
    if language == "python"
}


class Inventory:
    """In place of a file, whose thread the virtual clock would not wait for."""

    content = b'{"web": ["10.0.0.5"]}'
    is_stalled = False

    async def read_bytes(self):
        if self.is_stalled:
            await trio.sleep_forever()
        return self.content


@on_virtual_clock
async def test_it_keeps_its_status():
    names = {}
    exec(f"{CODE['Adding a source']}\n{CODE['A source that watches']}", names)  # noqa: S102 - our own page
    kind = type("Watching", (names["InventorySource"],), {"run": names["run"], "wait_for_change": staticmethod(trio.sleep)})
    source = kind(SourceSpec("inventory", "unused", {}))
    source.path = inventory = Inventory()
    async with collecting(source) as states:
        for fault, value, reason in ("content", b"{", "Expecting"), ("is_stalled", True, "does not answer"):
            await trio.sleep(1)
            setattr(inventory, fault, value)
            await trio.sleep(110)
            assert reason in source.status.reason
            delattr(inventory, fault)
            await trio.sleep(120)
            assert (source.status.failures, len(states)) == (0, 1)
