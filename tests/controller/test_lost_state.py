"""A node says so when its store's file has been emptied or damaged."""

import pytest
import trio

from tests.controller.fleet import complaints
from tests.controller.virtual_cluster import open_cluster
from tests.support.virtual_time import on_virtual_clock

LOSS = "Drains, weights and other shared values may be gone"


@pytest.mark.parametrize(
    ("content", "size"), [(b"", 1), (b"no database" * 100, 1), (b"", 2)], ids=["empty", "damaged", "restored"]
)
@on_virtual_clock
async def test_the_log_tells_of_a_loss_and_so_does_the_status_unless_a_peer_restores_it(tmp_path, caplog, content, size):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        *_, node = [await cluster.start() for _ in range(size)]
        assert LOSS not in caplog.text + str(await complaints(node))
        await node.stop()
        (tmp_path / str(size) / "store.db").write_bytes(content)
        node = await cluster.start_again(node)
        await trio.sleep(3)
        assert caplog.text.count(LOSS) == 1
        assert (LOSS in str(await complaints(node))) == (size == 1)
