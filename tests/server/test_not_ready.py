"""A backend that its source holds back is not said to be merely configured so."""

from dataclasses import replace
from datetime import UTC, datetime

import msgspec

from pyminuteman.cli.backends import backend_lines
from pyminuteman.server.answers import dump_chunks
from pyminuteman.sources.docker.listening import without
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import observation


def test_the_reason_names_a_container_that_does_not_listen_yet() -> None:
    backend, table = Backend("10.0.0.1", 8080), DesiredTable()
    (vip,) = without([VIP.tcp("11.0.0.1", 80, [backend])], {backend.key})
    table.replace([Claim(vip)])
    seen = replace(observation(), desired=table.refresh(lambda _: Reach.UP))
    answer = msgspec.json.decode(b"".join(dump_chunks(backends_view(seen))))
    assert "does not listen yet" in "".join(backend_lines(answer, datetime.now(UTC)))
