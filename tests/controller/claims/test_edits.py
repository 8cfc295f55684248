"""An edit of a VIP file that the policy refuses leaves in place what worked."""

from collections.abc import Collection
from dataclasses import replace

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.edits import PREFIX, Edits
from pyminuteman.controller.claims.entries import ClaimTable, changes
from pyminuteman.controller.claims.own import SourceSnapshot, own_claims
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPSettings
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredTable

ME = NodeId(b"m" * 16)
ONE, TWO, LOOPBACK = "10.0.0.1", "10.0.0.2", "127.0.0.1"
CHECK = HealthCheck("http", path="/up?token=a")


def vip(address: str, *backends: str, check: HealthCheck | None = None) -> VIP:
    return VIP.tcp(address, 80, [Backend(backend, 80) for backend in backends or (ONE,)], VIPSettings(check=check))


WEB, API, TYPO, OTHER_TYPO = map(vip, ("198.18.0.1", "198.18.0.2", "192.18.0.1", "192.18.0.2"))


class Host:
    """A node with one file. With ``restarts`` it has only the entries of its store at each edit."""

    def __init__(self, *, restarts: bool) -> None:
        self.restarts = restarts
        self.snapshot = SourceSnapshot("files", None, vouch=True, gives_orders=True)
        self.builder = DesiredStateBuilder(ClaimTable(), DesiredTable(), Policy())
        self.allow("198.18.0.0/15")
        self.stored: dict[str, bytes] = {}
        self.edits = Edits("files")

    def allow(self, *networks: str) -> None:
        self.builder.set_policy(Policy((Rule(vip_networks=Networks(*networks)),)))

    def save(self, *vips: VIP, invalid: Collection[VIPKey | None] = ()) -> dict[str, list[str]]:
        return self.read(SourceState.of(vips, unknown=invalid))

    def read(self, state: SourceState | None) -> dict[str, list[str]]:
        """Return what any host with these entries serves."""
        previous = self.builder.claims.claims_by(ME)
        if self.restarts:
            self.edits = Edits("files", previous, [value for key, value in self.stored.items() if key.startswith(PREFIX)])
        for is_repeated in (False, True):
            self.own = at_once(
                own_claims(
                    [self.snapshot._replace(state=state)],
                    self.builder.claims,
                    node=ME,
                    own_addresses={ONE},
                    hosts=(),
                    inherited={("files", claim.vip.key) for claim in previous},
                    judge=self.builder,
                    edits={"files": self.edits},
                )
            )
            written = changes(self.stored, self.own.published.entries)
            assert not (is_repeated and written), "only an edit changes the store"
            for key, value in written.items():
                if not key.startswith(PREFIX):
                    self.builder.claims.update(ME, key, value)
            self.stored = self.own.published.entries
        resolutions = at_once(self.builder.refreshing({})).resolutions
        return served(*(resolution.vip for resolution in resolutions.values()))

    def checks(self) -> dict[VIPKey, HealthCheck | None]:
        return {vip.key: vip.settings.check for vip in self.own.accepted["files"]}


def served(*vips: VIP) -> dict[str, list[str]]:
    return {str(vip.key): [backend.address for backend in vip.backends] for vip in vips}


@pytest.fixture(params=[False, True], ids=["running", "restarting"])
def host(request: pytest.FixtureRequest) -> Host:
    made = Host(restarts=request.param)
    made.save(WEB, API)
    return made


def test_a_mistyped_vip_stays_until_the_mistake_is_corrected(host: Host) -> None:
    assert host.save(TYPO, API) == served(WEB, API)
    assert host.edits.kept == [("files", str(WEB.key), str(TYPO.key))]
    assert host.save(OTHER_TYPO, API) == served(WEB, API)
    assert host.save(vip("198.18.0.3"), API) == served(vip("198.18.0.3"), API)
    assert (host.edits.kept, host.edits.entries()) == ([], {})


@pytest.mark.parametrize(
    ("mistyped", "meanwhile"),
    [([TYPO, API], [TYPO, WEB, API]), ([vip("198.18.0.1", LOOPBACK), API], [vip("198.18.0.1", ONE, LOOPBACK), API])],
)
def test_additions_and_the_removals_that_have_waited_are_one_edit(mistyped: list[VIP], meanwhile: list[VIP]) -> None:
    host = Host(restarts=False)
    host.save(WEB, API)
    host.read(replace(SourceState.of(meanwhile), awaits_removals=True))
    host.save(*mistyped)
    assert len(host.edits.kept) == 1
    assert host.save(API) == served(API)


def test_deleting_the_mistake_removes_the_vip(host: Host) -> None:
    host.save(TYPO, API)
    assert host.save(API) == served(API)


def test_an_old_mistake_stops_no_removal(host: Host) -> None:
    host.save(WEB, API, TYPO)
    assert host.save(WEB, vip("192.18.0.1", TWO)) == served(WEB)


def test_a_kept_vip_stops_no_other_removal(host: Host) -> None:
    host.save(TYPO, API)
    assert host.save(TYPO) == served(WEB)
    assert host.save(TYPO, WEB) == served(WEB)
    assert host.save(TYPO) == {}


def test_each_mistake_keeps_only_what_its_own_edit_removed(host: Host) -> None:
    host.save(TYPO, API)
    assert host.save(TYPO, OTHER_TYPO) == served(WEB, API)
    assert host.save(OTHER_TYPO) == served(API)


def test_a_later_mistake_that_removed_nothing_keeps_nothing(host: Host) -> None:
    host.save(TYPO, API)
    host.save(TYPO, API, OTHER_TYPO)
    assert host.save(API, OTHER_TYPO) == served(API)


def test_two_mistakes_of_one_edit_are_corrected_one_by_one(host: Host) -> None:
    host.save(TYPO, OTHER_TYPO)
    assert host.save(WEB, OTHER_TYPO) == served(WEB, API)


def test_a_new_vip_whose_backends_are_all_refused_is_a_mistake(host: Host) -> None:
    assert host.save(vip("198.18.0.3", LOOPBACK), API)[str(WEB.key)] == [ONE]


def test_a_mistyped_backend_stays_and_later_edits_of_its_vip_apply(host: Host) -> None:
    assert host.save(vip("198.18.0.1", LOOPBACK)) == served(WEB)
    assert host.save(vip("198.18.0.1", LOOPBACK, TWO)) == served(vip("198.18.0.1", ONE, TWO))
    assert host.save(vip("198.18.0.1", LOOPBACK)) == served(WEB)
    assert host.save(vip("192.18.0.1", LOOPBACK)) == served(WEB)
    assert host.save(vip("198.18.0.1", LOOPBACK)) == served(WEB)
    assert host.save(vip("198.18.0.1", TWO)) == served(vip("198.18.0.1", TWO))


def test_a_backend_with_a_refused_local_address_stays_as_it_was(host: Host) -> None:
    wrong = Backend(ONE, 80, local=BackendKey(LOOPBACK, 80))
    host.save(vip("198.18.0.1", ONE, TWO))
    assert host.save(WEB.with_backends([wrong, Backend(TWO, 80)])) == served(vip("198.18.0.1", ONE, TWO))
    assert host.save(WEB.with_backends([wrong])) == served(WEB)


def test_a_changed_policy_applies(host: Host) -> None:
    host.save(TYPO, API)
    host.allow("198.18.0.0/15", "192.18.0.0/16")
    assert host.save(TYPO, API) == served(TYPO, API)
    host.allow("198.18.0.2")
    assert host.save(TYPO, API) == served(API)
    host.save(TYPO, OTHER_TYPO)
    host.allow()
    assert (host.save(TYPO, OTHER_TYPO), host.edits.kept) == ({}, [])


def test_a_stricter_policy_keeps_no_backend_that_was_vouched_for(host: Host) -> None:
    host.save(vip("198.18.0.1", LOOPBACK))
    host.snapshot = host.snapshot._replace(vouch=Networks(TWO))
    assert host.save(vip("198.18.0.1", LOOPBACK)) == {str(WEB.key): []}


@pytest.mark.parametrize("state", [None, SourceState(unknown=frozenset({None}))], ids=["unread", "invalid"])
def test_a_start_with_an_unusable_file_forgets_nothing(state: SourceState | None) -> None:
    host, wrong = Host(restarts=True), vip("198.18.0.2", LOOPBACK)
    host.save(WEB, API)
    host.save(TYPO, wrong)
    assert host.read(state) == served(WEB, API)
    assert host.save(TYPO, wrong) == served(WEB, API)


def test_the_check_of_a_kept_vip_goes_on(host: Host) -> None:
    host.save(vip("198.18.0.1", check=CHECK))
    host.save(vip("192.18.0.1", check=CHECK))
    assert host.checks() == {WEB.key: CHECK}


def test_a_check_is_not_guessed_after_a_restart() -> None:
    host = Host(restarts=True)
    host.save(vip("198.18.0.1", check=CHECK))
    mistakes = vip("192.18.0.1", check=CHECK), vip("192.18.0.2", check=replace(CHECK, path="/up?token=b"))
    assert (host.save(*mistakes), host.checks()) == (served(WEB), {})
    assert host.builder.claims.claims(WEB.key)[0].check_kind == "http"


def test_a_vip_that_this_node_does_not_publish_is_no_mistake(host: Host) -> None:
    host.snapshot = host.snapshot._replace(publish="own")
    assert host.save(vip("198.18.0.3", TWO), API) == served(API)


def test_stamps_of_other_sources_and_of_later_releases_are_skipped() -> None:
    assert Edits("files", (), [b'["other", "", "x", 1]', b"[]", b"7", b"\xff"]).entries() == {}
