"""The API server's lists and watch events are parsed, and malformed ones are refused."""

import json

import pytest

from pyminuteman.sources.base import SourceError
from pyminuteman.sources.kubernetes.objects import (
    Name,
    Slice,
    Unreadable,
    WatchError,
    read_event,
    read_page,
    read_service,
    read_slice,
    status_message,
)
from tests.support.kubernetes_clusters import Json

META = {"namespace": "default", "name": "web", "resourceVersion": "7"}


@pytest.mark.parametrize(
    ("event", "updates"),
    [
        ({"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "7"}}}, {}),
        ({"type": "DELETED", "object": {"metadata": META}}, {Name("default", "web"): None}),
        ({"type": "ADDED", "object": {"metadata": META}}, {Name("default", "web"): Slice(Name("default", ""))}),
        (
            {"type": "MODIFIED", "object": {"metadata": META, "ports": [{"port": 0}]}},
            {Name("default", "web"): Unreadable("0 is not a port")},
        ),
    ],
)
def test_watch_events_are_parsed(event: Json, updates: Json) -> None:
    assert read_event(json.dumps(event).encode(), read_slice) == (updates, "7")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"{", "the answer is not JSON"),
        (b"[" * 100_000, "the answer is not JSON"),
        (b'{"type": []}', "contains a malformed event"),
        (b"[]", "contains a malformed event"),
        (b'{"type": "ADDED", "object": {"metadata": {"resourceVersion": "7"}}}', "an object has no name"),
        (b'{"type": "ADDED", "object": {"metadata": {"name": "x"}}}', "contains a malformed event"),
        (b'{"type": "ERROR", "object": {}}', "the watch has failed"),
    ],
)
def test_malformed_watch_events_are_rejected(line: bytes, reason: str) -> None:
    with pytest.raises(SourceError, match=reason):
        read_event(line, read_slice)


def test_an_error_ends_a_watch_with_its_code() -> None:
    with pytest.raises(WatchError, match="too old") as caught:
        read_event(b'{"type": "ERROR", "object": {"code": 410, "message": "too old"}}', read_slice)
    assert caught.value.code == 410


def test_list_pages_are_parsed() -> None:
    assert read_page(b'{"metadata": {"resourceVersion": "7", "continue": "x"}, "items": null}', read_slice) == ({}, "7", "x")
    for body in (b"{}", b"[]", b'{"items": []}', b'{"metadata": {"resourceVersion": "7"}, "items": {"a": 1}}'):
        with pytest.raises(SourceError, match="is not a Kubernetes object list"):
            read_page(body, read_slice)


def test_the_status_message_is_extracted() -> None:
    assert status_message('{"kind": "Status", "message": "no"}') == "no"
    assert status_message("no") == status_message("[]") == ""


@pytest.mark.parametrize("wrong", [5, {"a": 1}])
def test_addresses_that_are_not_a_list_make_an_object_invalid(wrong: object) -> None:
    name = Name("default", "web")
    for key in ("clusterIPs", "externalIPs"):
        with pytest.raises(SourceError, match=f"{key} is not a list"):
            read_service(name, {"spec": {"clusterIP": "10.96.0.1", key: wrong}})
    with pytest.raises(SourceError, match="addresses is not a list"):
        read_slice(name, {"endpoints": [{"addresses": wrong}]})
