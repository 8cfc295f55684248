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


@pytest.mark.parametrize("intact", [0, 1])
@on_virtual_clock
async def test_nodes_that_have_lost_their_files_do_not_restore_each_other(tmp_path, intact):
    async with open_cluster() as cluster:
        cluster.disks = tmp_path
        stopped = [await cluster.start() for _ in range(2 + intact)]
        for node in stopped:
            await node.stop()
        for number in "12":
            (tmp_path / number / "store.db").write_bytes(b"")
        nodes = [await cluster.start_again(node) for node in stopped]
        await trio.sleep(20)
        assert [LOSS in str(await complaints(node)) for node in nodes] == [not intact] * len(nodes)
