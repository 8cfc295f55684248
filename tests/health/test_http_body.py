"""Where the body of an HTTP answer is, however much of it has arrived."""

import pytest

from pyminuteman.health.http_body import body_of, compression_of


@pytest.mark.parametrize(
    ("answer", "ends"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nall\r\n\r\nw", True),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n5;a=b\r\nall\r\n\r\n3\r\n\r\nw\r\n0\r\n", True),
        (b"HTTP/1.0 200 OK\n\nall\r\n\r\nw", False),
    ],
)
def test_every_beginning_of_an_answer_has_a_beginning_of_the_body(answer, ends):
    assert body_of(answer) == (b"all\r\n\r\nw", ends)
    for length in range(len(answer)):
        body, is_complete = body_of(answer[:length])
        assert (b"all\r\n\r\nw".startswith(body), is_complete) == (True, False)


@pytest.mark.parametrize(
    ("size", "body"),
    [(b"0" * 20 + b"2", b"ok"), (b"2 \t; a = b", b"ok"), (b"2 ", b"ok"), (b"2x", b""), (b"0x2", b""), (b"F" * 40, b"ok")],
)
def test_the_size_of_a_chunk_is_any_number_of_digits_and_nothing_else(size, body):
    assert body_of(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + size + b"\r\nok") == (body, False)


def test_only_the_head_tells_of_compression():
    assert compression_of(b"HTTP/1.1 200 OK\r\nContent-Encoding: GZip\r\n\r\n") == "gzip"
    assert compression_of(b"HTTP/1.1 200 OK\r\nContent-Encoding: identity\r\n\r\n\nContent-Encoding: br") == ""
