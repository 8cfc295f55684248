"""Where the body of an HTTP answer is, however much of it has arrived."""

import pytest

from pyminuteman.health.http_body import body_of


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
