"""The steps for systemd-resolved in docs/names.md give a host what `minuteman init` would."""

import re

from pyminuteman.addresses import Endpoint
from pyminuteman.cli.setup.texts import resolved_drop_in
from pyminuteman.config.settings import Configuration
from tests.conftest import ROOT
from tests.support.documents import blocks

PAGE = ROOT / "docs/names.md"


def test_the_drop_in_is_the_one_that_init_writes() -> None:
    (address,) = re.findall(r'Add `dns_bind = "(.+?)"`', PAGE.read_text())
    (shown,) = ("\n".join(lines) for title, _, _, lines in blocks(PAGE) if title == "systemd-resolved by hand")
    unwrapped = re.sub(r"\\\n +", "", shown)
    written = resolved_drop_in(Endpoint(address, 53), Configuration().names.zone)
    assert unwrapped.splitlines() == [line for line in written.splitlines() if not line.startswith("#")]
