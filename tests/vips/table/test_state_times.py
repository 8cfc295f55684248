"""Each backend has the time of its last change, and a VIP that stays as it is costs one entry."""

from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from pyminuteman.vips.table.state_times import StateTimes

WEB, API = VIPKey.tcp("11.0.0.1", 80), VIPKey.tcp("11.0.0.2", 80)
ONE, TWO, THREE = (BackendKey(f"10.0.0.{number}", 80) for number in (1, 2, 3))


class Seen:
    """A table of which every state is noted, at 1, 2, 3 and so on."""

    def __init__(self) -> None:
        self.table, self.times, self.now, self.reach = DesiredTable(), StateTimes(), 0.0, dict[str, Reach]()

    def claim(self, key: VIPKey, *backends: BackendKey) -> None:
        rows = tuple(Backend(backend.address, backend.port, agent=backend.address) for backend in backends)
        self.table.put(key, [Claim(VIP(key, rows), "file", "n1")] if backends else [])

    def look(self) -> None:
        self.now += 1
        state = self.table.refresh(lambda agent: self.reach.get(agent, Reach.UP))
        self.times.note(state.resolutions, self.now)

    def since(self, key: VIPKey, *backends: BackendKey) -> list[float]:
        times = self.times.known()[key]
        return [times.of(backend) for backend in backends]


def test_each_backend_has_the_time_of_its_own_change() -> None:
    seen = Seen()
    seen.claim(WEB, ONE, TWO)
    seen.claim(API, ONE)
    seen.look()
    seen.reach["10.0.0.2"] = Reach.SUSPECT
    seen.look()
    seen.reach["10.0.0.2"] = Reach.DOWN
    seen.look()
    assert seen.since(WEB, ONE, TWO) == [1, 3]
    seen.look()
    assert seen.since(WEB, ONE, TWO) == [1, 3]
    seen.reach.clear()
    seen.look()
    assert seen.since(WEB, ONE, TWO) == [1, 5]
    assert seen.times.known()[API] == (1, {})


def test_known_resumes_a_paused_catch_up() -> None:
    seen = Seen()
    seen.claim(WEB, ONE)
    seen.claim(API, ONE)
    seen.look()
    work = seen.times.catch_up()
    next(work)
    assert (seen.since(WEB, ONE), seen.since(API, ONE)) == ([1], [1])
    assert list(work) == []


def test_backends_and_vips_that_come_and_go() -> None:
    seen = Seen()
    seen.claim(WEB, ONE)
    seen.look()
    seen.claim(WEB, ONE, TWO)
    seen.look()
    seen.claim(WEB, ONE, THREE)
    seen.look()
    assert seen.since(WEB, ONE, THREE) == [1, 3]
    assert seen.times.known()[WEB].changed == {THREE: 3}  # of what is gone nothing is kept
    seen.claim(WEB)
    seen.look()
    assert seen.times.known() == {}
    seen.claim(WEB, ONE)
    seen.look()
    assert seen.since(WEB, ONE) == [5]


def test_unread_state_changes_do_not_pile_up() -> None:
    seen = Seen()
    for number in range(1000):
        seen.claim(WEB, ONE, *[TWO] * (number % 2))
        seen.look()
    assert len(seen.times._waiting) < 100
    assert seen.since(WEB, ONE, TWO) == [1, 1000]
