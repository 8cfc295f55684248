"""Requests to this machine's own kernel that only read, and so need no rights."""

import errno
import socket
import struct

import pytest

from pyminuteman.host.kernel_calls import netlink

GET_LINK, NAME = 18, 3


def link(index: int) -> bytes:
    return struct.pack("=4xi8x", index)


def name_of(payload: bytes) -> str:
    return netlink.attributes(payload, len(link(0)))[NAME].rstrip(b"\0").decode()


def test_a_dump_is_read_to_its_end() -> None:
    listed = netlink.request(GET_LINK, netlink.DUMP, link(0))
    assert {name_of(payload) for payload in listed} == {name for _, name in socket.if_nameindex()}


def test_a_socket_serves_the_next_request_after_a_refusal() -> None:
    with netlink.open_socket() as kernel:
        with pytest.raises(OSError, match="No such device") as refusal:
            netlink.ask(kernel, netlink.message(GET_LINK, netlink.ACKNOWLEDGE, link(2**31 - 1)))
        assert refusal.value.errno == errno.ENODEV
        (answer,) = netlink.ask(kernel, netlink.message(GET_LINK, netlink.ACKNOWLEDGE, link(socket.if_nametoindex("lo"))))
    assert name_of(answer) == "lo"


def test_an_answer_without_an_end_has_a_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(netlink, "TIMEOUT_SECONDS", 0.01)
    with pytest.raises(TimeoutError):
        netlink.request(GET_LINK, 0, link(socket.if_nametoindex("lo")))
