"""How a slow start is shown to an operator."""

from dataclasses import replace
from datetime import UTC, datetime

import msgspec

from pyminuteman.cli.backends import backend_lines
from pyminuteman.server.answers import dump_chunks
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import observation


def test_a_slow_start_is_called_so_and_all_backends_show_their_own_weights() -> None:
    table, backends = DesiredTable(), (Backend("10.0.0.1", 80, 3), Backend("10.0.0.2", 80, 7))
    for now, count in ((0, 1), (1, 2), (3, 2)):
        table.replace([Claim(VIP(VIPKey.tcp("11.0.0.1", 80), backends[:count], VIPSettings(slow_start_seconds=9)))])
        table.set_time(now)
        state = table.refresh(lambda _: Reach.UP)
    answer = msgspec.json.decode(b"".join(dump_chunks(backends_view(replace(observation(), desired=state)))))
    (vip,) = answer["vips"]
    assert [(row["effective_weight"], row["slow_start_percent"]) for row in vip["backends"]] == [(3, None), (7, 30)]
    assert [" ".join(line.split()) for line in backend_lines(answer, datetime.now(UTC))][:3] == [
        "tcp://11.0.0.1:80 wrr",
        "-> 10.0.0.1:80 - in weight 3",
        "-> 10.0.0.2:80 - in weight 7 slow start, 30 %",
    ]
