"""Programs compare what they read: fields, their order, and what is null or absent stay as recorded."""

import json

import pytest

from pyminuteman.server.openapi import document
from tests.api.recording import RECORDED, answers, metrics_text, written


def test_openapi_document_matches_the_recording() -> None:
    assert document() == json.loads((RECORDED / "openapi.json").read_text())


@pytest.mark.trio
async def test_responses_match_the_recording() -> None:
    assert written(await answers()) == (RECORDED / "answers.json").read_text()


def test_metrics_match_the_recording() -> None:
    assert metrics_text() == (RECORDED / "metrics.txt").read_text()
