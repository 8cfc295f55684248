"""How ejections, rescued connections and the claims of dead nodes reach an operator."""

from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.cli.backends import backend_lines
from pyminuteman.controller.events.failure_history import Failures
from pyminuteman.server.answers import dump_chunks
from pyminuteman.views.problems import problems
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.claims import Claim
from tests.api.double import OTHER, Double, observation, unix_api
from tests.support.controller.probing_host import REFUSED, WEB, Host, key, web


def test_an_ejected_backend_is_a_problem_and_is_listed_with_its_error_and_its_counts() -> None:
    host = Host(web())
    seen = replace(observation(), desired=host.state, ejections={(WEB, key(1)): 2}, retried={key(1): 1})
    seen = replace(seen, failures={WEB: {key(1): Failures(2)}})
    assert "ejected" not in {problem.kind for problem in problems(seen)}
    host.fails(REFUSED, 1)
    host.run(1)
    seen = replace(seen, desired=host.state, standings=host.states.decision.standings)
    assert any(problem.text.startswith("this host cannot connect to 10.0.0.1:80,") for problem in problems(seen))
    lines = list(backend_lines(msgspec.json.decode(b"".join(dump_chunks(backends_view(seen)))), datetime.now(UTC)))
    assert lines[1].endswith("to it fail: refused; has failed 2 times; 1 connection got a second chance")


@pytest.mark.trio
async def test_the_claims_of_a_dead_node_are_a_problem_that_names_the_command_which_ends_it(tmp_path: Path) -> None:
    stranger, double = NodeId(b"s" * 16), Double()
    double.seen = replace(observation(), orphans=(Claim(web(), node=str(stranger)),))
    (text,) = [problem.text for problem in problems(double.seen) if problem.kind == "orphaned"]
    assert ("tcp://11.0.0.1:80" in text, text.endswith(f"minuteman members forget {stranger}")) == (True, True)
    async with unix_api(tmp_path, double) as (client, _):
        for node in (stranger, OTHER):
            await client.json("POST", "/v1/forget", body={"node": str(node)})
    assert [done[:2] for done in double.done] == [("forget", stranger), ("forget", OTHER)]
