"""Pieces are gathered into fewer ones, and come to what they were."""

from pyminuteman.server.answers import entity_tag
from pyminuteman.server.rendered import gather


def test_small_pieces_are_joined_into_chunks() -> None:
    pieces = [b"%d," % number * 100 for number in range(5000)]
    body = gather(pieces)
    assert b"".join(body.pieces) == b"".join(pieces)
    assert 2 < len(body.pieces) < 20
    assert body.tag == entity_tag(b"".join(pieces))
    assert gather([]).pieces == (b"",)
