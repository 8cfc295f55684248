"""Finds the body in the beginning of an HTTP/1 answer (RFC 9112, 6.3 and 7.1). Pure."""

import re
from typing import Final

END_OF_HEAD: Final = re.compile(rb"\n\r?\n")
_CHUNKED: Final = re.compile(rb"\ntransfer-encoding:[^\n]*chunked")
_LENGTH: Final = re.compile(rb"\ncontent-length:[ \t]*0*([0-9]{1,18})")
_CHUNK_SIZE: Final = re.compile(rb"(?:\r?\n)?([0-9a-fA-F]++)[ \t]*+(?:;[^\n]*+|\r)?\n")
"""A size has any number of digits, and only extensions may follow it (RFC 9112, 7.1 and 7.1.1)."""
_COMPRESSED: Final = re.compile(rb"\n(?:content|transfer)-encoding:[^\n]*?\b(gzip|deflate|compress|br|zstd)\b", re.IGNORECASE)


def body_of(answer: bytes | bytearray) -> tuple[bytes, bool]:
    """The body as far as it has arrived, and whether that is all. A body without a length ends with the connection."""
    end = END_OF_HEAD.search(answer)
    if end is None:
        return b"", False
    head, at = answer[: end.start()].lower(), end.end()  # a search that ignores case takes several times as long
    if _CHUNKED.search(head):
        body = bytearray()
        while line := _CHUNK_SIZE.match(answer, at):
            if not (size := int(line[1], 16)):
                return bytes(body), True
            at = min(line.end() + size, len(answer))
            body += answer[line.end() : at]
        return bytes(body), False
    if length := _LENGTH.search(head):
        last = at + int(length[1])
        return bytes(answer[at:last]), len(answer) >= last
    return bytes(answer[at:]), False


def compression_of(answer: bytes) -> str:
    """The name of the body's compression (RFC 9110, 8.4.1), or nothing."""
    found = _COMPRESSED.search(END_OF_HEAD.split(answer, maxsplit=1)[0])
    return found[1].decode().lower() if found else ""
