"""The benchmark of routes and verbs: its plan, its tables and its report."""

import json

from benchmarks.questions import plan, report
from benchmarks.questions.shapes import BACKEND, SHAPES, VIP
from pyminuteman.sources.document import parse_document


def test_every_route_and_verb_is_timed_or_has_a_reason(monkeypatch):
    assert plan.forgotten() == []
    others = [question for question in plan.QUESTIONS if not question.text.startswith(("GET /v1/vips", "vips check"))]
    monkeypatch.setattr(plan, "QUESTIONS", others)
    assert plan.forgotten() == ["vips check", "GET /v1/vips"]


def test_no_two_questions_share_a_row():
    assert len({question.title for question in plan.QUESTIONS}) == len(plan.QUESTIONS)


def test_the_questions_are_about_a_backend_that_exists():
    state = parse_document({"vip": SHAPES["small"]()}, "")
    assert not state.problems
    assert BACKEND in [str(backend.key) for vip in state.vips if str(vip.key) == VIP for backend in vip.backends]


def test_the_page_has_the_saved_figures():
    assert report.markdown(json.loads(report.RESULTS.read_text())) in report.RESULTS.with_suffix(".md").read_text()
