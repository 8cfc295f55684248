"""Commands for a node with very many backends, or with an awkward name."""

import shlex
from unittest.mock import MagicMock, patch

import pytest

from pyminuteman.cli.drain import verbs
from pyminuteman.cli.members.forget import forget_command
from pyminuteman.views.problems import wording


def test_a_drain_does_not_go_through_the_other_backends_of_a_vip() -> None:
    rows = [{"address": "10.0.0.5", "port": port, "state": "in"} for port in range(1, 6)]
    backends = MagicMock()
    backends.__iter__.return_value = rows
    vip = {"vip": "tcp://198.18.0.1:80", "backends": backends, "counts": {"in": len(rows)}}
    with patch.object(verbs, "backend_title"), patch.object(verbs, "state_word"):
        last = verbs._lines(verbs._Change("/v1/drain", {}, "", [(vip, row) for row in rows]), only_last=True)
    assert len(last) == len(rows)
    assert backends.__iter__.call_count == 0


@pytest.mark.parametrize("name", ["web2", "-web2", "--yes", "web 2"])
def test_the_printed_command_forgets_the_named_member(name: str) -> None:
    arguments = shlex.split(wording.forget_command(name).removeprefix("minuteman members forget"))
    assert forget_command.make_context("forget", arguments).params["node"] == name
