"""Turns the API's JSON into the response types."""

from __future__ import annotations

import json
from typing import TypeVar

import msgspec

from pyminuteman.api.structs import with_python_names

T = TypeVar("T")


def convert(answer: object, shape: type[T]) -> T:
    return msgspec.convert(json.loads(with_python_names(json.dumps(answer).encode())), shape)
