"""Other nodes read a claim as it was written, and notice when a later release has added to it."""

import msgpack
import pytest

from pyminuteman.controller.claims.entries import decode_head, encode, head_of
from pyminuteman.ipvs.service import Persistence
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, VIPSettings


def head(vip: VIP) -> bytes:
    claim = Claim(vip, "file")
    return encode([claim])[head_of(claim)]


@pytest.mark.parametrize("persistence", [Persistence(300), Persistence(300, "255.255.255.0")])
def test_persistence_keeps_its_netmask(persistence: Persistence) -> None:
    settings = VIPSettings(persistence=persistence)
    assert decode_head(head(VIP.tcp("11.0.0.1", 80, settings=settings))).settings == settings


def test_a_further_field_alone_marks_a_claim_as_newer() -> None:
    value = head(VIP.tcp("11.0.0.1", 80))
    assert not decode_head(value).is_newer
    assert decode_head(msgpack.packb([*msgpack.unpackb(value), "more"])).is_newer
