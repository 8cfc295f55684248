"""Only a source that operators write may name a program or a file of this host in a check."""

import shutil

import pytest
import trio

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings, open_node
from pyminuteman.cli.vips.options import SourceType
from pyminuteman.cli.vips.sources import SourceSet, first_states
from pyminuteman.sources import kinds
from pyminuteman.sources.base import SourceState, SourceStatus, feeding
from pyminuteman.sources.host_files import without_host_files
from pyminuteman.testing import FakeKernel
from pyminuteman.vips.model import VIPName
from tests.support.waiting import until

PLAIN = HealthCheck("tcp")
COMMAND = HealthCheck("exec", command=[shutil.which("true")])


def web(check, *numbers):
    return VIP.tcp(
        VIPName("web", "labels"), 80, [Backend(f"10.9.0.{number}", 80) for number in numbers], VIPSettings(check=check)
    )


@pytest.mark.parametrize(
    "check", [COMMAND, HealthCheck("https", ca_file="/ca.pem"), HealthCheck("https", cert_file="/own.pem")]
)
def test_a_known_vip_keeps_its_check_and_a_new_one_is_unknown(check):
    state = SourceState((web(check, 2),), rivals=(web(check, 3),))
    known, new = without_host_files(state, [web(PLAIN, 1)]), without_host_files(state, [])
    assert (known.vips, known.unknown, known.rivals) == ((web(PLAIN, 2),), set(), ())
    assert (new.vips, new.unknown) == ((), {web(check).key})
    assert all("cannot name a" in str(result.problems) for result in (known, new))


class Labels:
    def __init__(self, _spec=None):
        self.name, self.status = "labels:x", SourceStatus()

    def states(self):
        return feeding(self._run)

    async def _run(self, latest):
        latest.put(SourceState.of([web(COMMAND)]))
        self.status.good(trio.current_time())
        await trio.sleep_forever()


@pytest.mark.concurrent
@pytest.mark.parametrize(
    ("vouches_for", "source", "is_taken"),
    [("nothing", str, False), ("backends", str, False), ("everything", str, True), ("nothing", Labels, True)],
)
def test_a_node_takes_a_command_only_from_operators_and_from_its_own_program(monkeypatch, vouches_for, source, is_taken):
    monkeypatch.setitem(kinds._kinds, "labels", kinds.Kind(f"{__name__}:Labels", vouches_for))
    monkeypatch.setitem(kinds.KINDS, "labels", f"{__name__}:Labels")
    with open_node(kernel=FakeKernel(), sources={"labels": source("labels:x")}) as node:
        until(lambda: node.vips() or "cannot name a program" in str(node.status()), "the source is read")
        assert bool(node.vips()) is is_taken


@pytest.mark.parametrize(("vouches_for", "is_taken"), [("nothing", False), ("backends", False), ("everything", True)])
def test_the_command_line_takes_a_command_only_from_operators(monkeypatch, capsys, vouches_for, is_taken):
    monkeypatch.setitem(kinds._kinds, "labels", kinds.Kind(f"{__name__}:Labels", vouches_for))
    monkeypatch.setitem(kinds.KINDS, "labels", f"{__name__}:Labels")
    sources = SourceSet([SourceType().convert(" Labels:x", None, None)])
    trio.run(first_states, sources, 60)
    assert (bool(sources.claims()), "cannot name a program" in capsys.readouterr().err) == (is_taken, not is_taken)


def test_a_state_whose_checks_name_no_file_is_left_as_it_is():
    state = SourceState((web(PLAIN, 1),), rivals=(web(None, 2),))
    assert without_host_files(state, []) is state


def test_a_refused_check_does_not_affect_the_other_vips_of_its_source():
    other = VIP.tcp(VIPName("db", "labels"), 5432, [], VIPSettings(check=PLAIN))
    state = without_host_files(SourceState.of([web(COMMAND, 1), other]), [])
    assert (state.vips, state.unknown, len(state.problems)) == ((other,), {web(COMMAND).key}, 1)
