"""Titles and reasons take the text that people paste, and every interface shows it unchanged."""

import json

import msgpack
import pytest

from pyminuteman.cli.terminal import clean
from pyminuteman.controller.claims.entries import OPTIONS, _decode_extra, encode
from pyminuteman.server.page import sanitize
from pyminuteman.sources.document import read_json
from pyminuteman.views.targets import checked_reason
from pyminuteman.vips.claims import Claim

ORDINARY = {
    "no-break space": "web\u00a0shop",
    "narrow and ideographic spaces": "10\u202f000\u3000店",
    "joined emoji": "\U0001f469\u200d\U0001f4bb",
    "flag with tags": "\U0001f3f4\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
    "emoji newer than Python 3.11": "\U0001fae8",
    "Persian": "\u0645\u06cc\u200c\u062e\u0631\u0645",
    "soft hyphen and zero-width space": "Web\u00adshop\u200b",
}
UNSAFE = ["\0", "\t", "\n", "\x1b", "\x7f", "\x9b", "\u061c", "\u200f", "\u2028", "\u202e", "\u2067", "\ud800"]


def titled(title):
    rows = [{"listen": "tcp://198.18.0.1:80", "title": title, "when_all_fail": "refuse"}, {"listen": "tcp://198.18.0.2:80"}]
    return read_json(json.dumps({"vip": rows}).encode(), "document", ())


@pytest.mark.parametrize("text", ORDINARY.values(), ids=ORDINARY)
def test_ordinary_text_is_accepted_and_shown(text):
    assert titled(text).vips[0].settings.title == checked_reason(text) == clean(text) == sanitize(text) == text


@pytest.mark.parametrize("character", UNSAFE, ids=ascii)
def test_control_characters_and_directions_are_refused_for_that_item_alone(character):
    state = titled(f"a{character}b")
    assert [str(vip.key) for vip in state.vips] == ["tcp://198.18.0.2:80"]
    assert "has control characters" in state.problems[0].reason
    with pytest.raises(ValueError, match="has control characters"):
        checked_reason(f"a{character}b")


@pytest.mark.parametrize("text", ORDINARY.values(), ids=ORDINARY)
def test_a_title_survives_the_store_also_as_0_11_0_has_stored_it(text):
    entries = encode([Claim(titled(text).vips[0], "files")])
    ((key, value),) = ((key, value) for key, value in entries.items() if key.startswith(OPTIONS))
    assert _decode_extra(key, value) == {"title": text, "when_all_fail": "refuse"}
    assert msgpack.unpackb(value)["title"] == text
    assert _decode_extra(key, msgpack.packb({"wide-title": text})) == {"title": text}
