"""Clients whose sampled packets reach a node's decisions."""

from itertools import count

from pyminuteman.controller.backends.watchers.outliers import Outliers
from pyminuteman.host.second_chance.packets import Segment, SegmentKind
from pyminuteman.vips.model import VIP, VIPKey
from tests.support.controller.probing_host import WEB, Host, web

SYN, SYN_ACK, DATA, FIN, RESET, UNREACHABLE, ABSENT = SegmentKind
ALL = (1, 2, 3, 4)


def place(number: int) -> tuple[str, int]:
    return f"10.0.0.{number}", 80


class Clients(Host):
    """A host whose packet filter reports what the test says."""

    def __init__(self, *vips: VIP) -> None:
        super().__init__(*vips)
        self.outliers, self.ports = Outliers(self.states), count(1000)
        self.finds(is_full=self.outliers.is_full)

    def sees(self, *segments: Segment) -> None:
        self.outliers.note(segments, self.now)
        if self.outliers.review(self.now):
            self.finds(lagging=self.outliers.lagging)
            self.decide()

    def wait(self, seconds: float) -> None:
        until = self.now + seconds
        while self.now < until:
            self.run(min(until, self.outliers.due) - self.now)
            self.sees()

    def knock(self, number: int):
        client = ("10.9.9.9", next(self.ports))
        self.sees(Segment(SYN, client, place(number)))
        return client

    def connect(self, number: int, *then: SegmentKind):
        client = self.knock(number)
        self.sees(*(Segment(kind, place(number), client) for kind in (SYN_ACK, *then)))
        return client

    def rounds(self, times: int, *then: SegmentKind, to=ALL, pause: float = 0.05) -> None:
        for _ in range(times):
            for number in to:
                self.connect(number, *then)
            self.wait(pause)

    def thresholds(self, at: VIPKey = WEB) -> dict[int, int]:
        rows = [row for _, rows in self.state.resolutions[at].services for row in rows if row.upper_threshold]
        return {int(row.address.rpartition(".")[2]): row.upper_threshold for row in rows}

    def refuses(self, *numbers: int, kind: SegmentKind = UNREACHABLE) -> None:
        for number in numbers:
            self.sees(Segment(kind, place(number), ("10.9.9.9", 1)))
            self.wait(0.1)


def warm(*vips: VIP) -> Clients:
    host = Clients(*(vips or [web()]))
    host.rounds(32, DATA, to=range(1, len(vips[0].backends) + 1) if vips else ALL)
    return host
