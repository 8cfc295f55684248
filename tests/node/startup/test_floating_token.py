"""Which of a token's floating addresses a program's node takes."""

import pytest

from pyminuteman.membership import Key
from pyminuteman.node.startup.arguments import read_arguments
from pyminuteman.node.token import Token

TOKEN = Token((Key.generate(),), ("127.0.0.1:1",), {"host.floating": ["10.0.0.100"]}, has_docker=False)


def floating(settings, private_state=None):
    request = read_arguments({}, networks=(), sources={}, settings=settings, private_state=private_state, token=TOKEN)
    return request.config.host.floating


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, ("10.0.0.100",)),
        ({"host": {"guard": False}}, ("10.0.0.100",)),
        ({"host": {"floating": []}}, ()),
        ({"host": {"floating": ["10.0.1.100"]}}, ("10.0.1.100",)),
        ({"host": {"setup": False}}, ()),
        ({"host": {"announce": "none"}}, ()),
    ],
)
def test_they_are_inherited_unless_the_settings_say_otherwise(settings, expected):
    assert floating(settings) == expected


def test_a_node_with_a_fake_kernel_takes_none(tmp_path):
    assert floating({}, private_state=tmp_path) == ()
