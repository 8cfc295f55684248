"""A packet filter that refuses the rules of the second chance."""

import pytest

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.second_chance import filter as retry
from pyminuteman.host.second_chance.rules import STEP, of_version


def test_refused_services_do_not_pile_up_and_both_versions_are_still_cleaned(monkeypatch):
    earlier = []

    def refuse(_tool, _services, before):
        earlier.append(before)
        raise HostSetupError(STEP, "no such module")

    monkeypatch.setattr(retry._Nft, "write", refuse)
    rules = retry.RetryFilter("nft", 0)
    for address in ("fd00::1", *(f"198.18.0.{number}" for number in range(1, 50))):
        with pytest.raises(HostSetupError, match="no such module"):
            rules.set_to(frozenset({(address, 80)}))
    assert [len(of_version(earlier[-1], version)) for version in (4, 6)] == [1, 1]
