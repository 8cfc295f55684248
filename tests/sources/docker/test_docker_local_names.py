"""Containers whose name a VIP takes."""

import pytest
import trio

from pyminuteman.sources.base import SourceError
from pyminuteman.sources.docker.containers import Event
from pyminuteman.sources.docker.local_names import LocalNames


def described(name, network="shop", labels=None, status="running"):
    settings = {"Networks": {network: {"Aliases": ["DB"]}}}
    return {"Name": f"/{name}", "State": {"Status": status}, "Config": {"Labels": labels}, "NetworkSettings": settings}


@pytest.mark.trio
async def test_a_collision_is_named_while_it_lasts(autojump_clock):  # noqa: ARG001 - trio takes its clock from the arguments
    names = LocalNames()
    engine = {"a": described("own"), "b": described("backend", labels={"minuteman.name": "db"}), "c": described("db", "bridge")}

    async def inspect(container_id):
        if container_id not in engine:
            raise SourceError("the engine is busy")
        return engine[container_id]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(names.follow, inspect)
        names.listed([{"Id": letter, "State": "running"} for letter in "abcd"])
        await trio.sleep(5)
        assert not list(names.collisions({"web.docker"}))
        (text,) = names.collisions({"db.docker"})
        assert "takes the name db from the container own:" in text
        engine |= {"a": described("own", status="exited"), "d": described("late")}
        names.apply(Event("a", "die"))
        await trio.sleep(5)
        (text,) = names.collisions({"db.docker"})
        assert "container late:" in text
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_a_name_with_an_underscore_collides_too(autojump_clock):  # noqa: ARG001 - trio takes its clock from the arguments
    names = LocalNames()
    engine = {"a": described("job_queue"), "b": described("page_cache", labels={"minuteman.name": "page_cache"})}

    async def inspect(container_id):
        return engine[container_id]

    names.listed([{"Id": item, "State": "running"} for item in engine])
    with trio.move_on_after(5):
        await names.follow(inspect)
    (text,) = names.collisions({"job-queue.docker", "page-cache.docker"})
    assert text.startswith("the VIP job-queue.docker takes the name job_queue from")
