"""The full DNS names of VIPs, from a node's state to the lines of ``status`` and ``backends``."""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.cli.backends import backend_lines, filter_backends
from pyminuteman.cli.status import status_lines
from pyminuteman.controller.options import NamesConfig
from pyminuteman.views.node import status_view
from pyminuteman.views.vips import backends_view
from tests.api.double import observation
from tests.support.api.answers import written

SERVER = Endpoint("172.17.0.1", 53)


def said_of_names(**changes: Any) -> list[str]:
    lines = status_lines(written(status_view(replace(observation(), **changes))), datetime.now(UTC))
    return lines[next(at for at, line in enumerate(lines) if line.startswith("names:")) : lines.index("sources:")]


@pytest.mark.parametrize(
    ("zone", "name"), [(NamesConfig().zone, "foo.marathon.l4lb.minuteman.internal"), ("lb.example", "foo.marathon.lb.example")]
)
def test_the_full_name_is_shown_and_selects_its_vip(zone: str, name: str) -> None:
    assert said_of_names(zone=zone, dns_bind=SERVER) == ["names: answered at 172.17.0.1:53", f"  {name}"]
    answer = written(backends_view(replace(observation(), zone=zone)))
    assert {vip["name"]: vip["dns_name"] for vip in answer["vips"]} == {"": "", "foo.marathon": name}
    first, *_ = backend_lines(filter_backends(answer, name, out_only=False), datetime.now(UTC))
    assert first.startswith("tcp://foo@marathon:443 at ")
    assert first.endswith(f"  {name}")


def test_names_that_nobody_answers_are_not_said_to_be_answered() -> None:
    assert said_of_names()[0] == "names: there is no DNS server; names.dns_bind turns it on"
    assert "has a problem" in said_of_names(dns_bind=SERVER, notices=(("dns", "the port is taken"),))[0]


def test_thousands_of_names_take_a_few_lines() -> None:
    desired = observation().desired
    names = dict.fromkeys((f"v{number:04}.docker" for number in reversed(range(3000))), desired.names["foo.marathon"])
    assert said_of_names(desired=replace(desired, names=names))[1:] == [
        *(f"  v000{number}.docker.l4lb.minuteman.internal" for number in range(5)),
        "  and 2,995 more, which 'minuteman backends' shows",
    ]
