"""The messages of gRPC's health service, and what each answer counts as."""

import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest

from pyminuteman.health.grpc_messages import failure_in, question
from pyminuteman.health.results import blames_the_check, blames_the_server, has_http_status

OK = {b":status": b"200", b"grpc-status": b"0"}


def framed(message: bytes) -> bytes:
    return len(message).to_bytes(5) + message


@pytest.mark.parametrize("length", [0, 1, 127, 128, 255])
def test_the_question_is_what_protobuf_writes(length) -> None:
    assert question("s" * length) == framed(HealthCheckRequest(service="s" * length).SerializeToString())


@pytest.mark.parametrize("unknown", [b"", b"\x10\x82\x01", b"\x12\x02\x08\x02", b"\x11" + bytes(8), b"\x15" + bytes(4)])
def test_serving_passes_beside_fields_of_a_later_version(unknown) -> None:
    assert failure_in(OK, framed(unknown + b"\x08\x01" + unknown), "") is None


@pytest.mark.parametrize(
    "body",
    [b"", b"\1\0\0\0\2\x08\1", b"\0\0\0\0\3\x08\1", *map(framed, [b"\x08", b"\x13", b"\x08\1\x12\5a", b"\xff" * 11])],
)
def test_a_damaged_message_fails(body) -> None:
    assert "not a message" in failure_in(OK, body, "").words


@pytest.mark.parametrize(
    ("headers", "message", "words", "blamed"),
    [
        (OK, b"\x08\2", "NOT_SERVING (like 503)", "server"),
        (OK, b"", "UNKNOWN (like 503)", "server"),
        (OK, b"\x08\3", "so name a service", "check"),
        ({b"grpc-status": b"12"}, b"", "no health service", "check"),
        ({b"grpc-status": b"16", b"grpc-message": b"hush"}, b"", "UNAUTHENTICATED (like 401)", "check"),
        ({b"grpc-status": b"8"}, b"", "RESOURCE_EXHAUSTED (like 429)", "nobody"),
        ({b"grpc-status": b"99"}, b"\x08\1", "UNKNOWN (like 500)", "server"),
        ({b":status": b"502"}, b"", "answered 502", "server"),
        ({b":status": b"404"}, b"", "answered 404", "check"),
    ],
)
def test_an_answer_counts_as_a_status_of_http(headers, message, words, blamed) -> None:
    failure = failure_in(headers, framed(message), "")
    reason = f"[fd00::1]:50051: {failure.words}"
    assert (words in reason, "hush" in reason, has_http_status(reason)) == (True, False, True)
    assert failure.is_servers_fault is blames_the_server(reason) is (blamed == "server")
    assert blames_the_check(reason) is (blamed == "check")


def test_a_web_page_is_no_answer_and_an_unknown_name_is_quoted() -> None:
    assert failure_in({b":status": b"200"}, framed(b"\x08\1"), "").words == "the answer is HTTP/2, but not gRPC"
    assert failure_in({b"grpc-status": b"5"}, b"", "shop").words.endswith("does not know the name 'shop'")
