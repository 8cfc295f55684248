"""The table ``inet minuteman`` as released versions wrote it."""

from __future__ import annotations

import re
from pathlib import Path

from pyminuteman.host.filter import nft_table
from pyminuteman.host.filter.firewall import NftEngine
from pyminuteman.host.filter.sets import NOTHING, Listed, Parts
from pyminuteman.host.filter.tool import Nft

RELEASES = {"0.4.0": Parts(clamp=True), "0.7.0": Parts(clamp=True), "0.9.0": Parts(guard=False, clamp=True)}
"""Each with the groups of rules that its sample has."""


def older_table(release: str, content: Listed) -> str:
    """Its text, with empty sets."""
    text = Path(__file__).with_name("table_0_9_0.nft" if release == "0.9.0" else "table_0_7_0.nft").read_text()
    if content.all_but is None:  # a daemon's table lacks the general rules
        text = re.sub(r"\t(set|chain) (here|others).*?\n\t}\n", "", text, flags=re.DOTALL)
        text = re.sub(r'.* comment "\w+: (all|own) .*\n', "", text)
    if release == "0.4.0":
        text = re.sub(r"\tchain replies.*?\n\t}\n", "", text, flags=re.DOTALL)
    return text


def go_back_to(release: str, netns: str | None = None) -> None:
    """Replace the table by that of a release, with the same VIPs."""
    content, nft = NftEngine(netns).left(), Nft(netns)
    nft.write("delete table inet minuteman\n" + older_table(release, content))
    nft.write(nft_table.update(content, NOTHING))
