"""The README's table shows the saved results, and takes no unsound run and no mixture of releases."""

import pytest

from benchmarks import how_fast

FLAWS = {
    "`IPVSTable`": lambda data: data.pop("native"),
    "instructions": lambda data: data["samples"]["connection"].pop("ipvs"),
    "failing backends": lambda data: data["scenarios"]["frozen"]["lanes"]["haproxy"].update(stopped_serving=True),
    "floating address": lambda data: data["scenarios"]["holder-dies"]["lanes"]["tuned"].update(stopped_serving=True),
    "deaths under load": lambda data: data.update(load_before=1.5),
    "membership": lambda data: data["peers"].pop("serf"),
    "idle balancer": lambda data: data["runs"][1].update(answered_per_second=0),
}


@pytest.fixture
def readme(tmp_path):
    path = tmp_path / "README.md"
    path.write_text("earlier figures".join(how_fast.MARKS))
    return path


def test_the_readme_shows_the_saved_results(readme):
    how_fast.main(["--save"], readme)
    assert readme.read_text() in how_fast.README.read_text(), "run: python -m benchmarks.how_fast --save"


@pytest.mark.parametrize("topic", how_fast.SOURCES)
def test_an_unsound_run_leaves_the_readme_as_it_is(topic, readme, monkeypatch):
    results = how_fast.saved()
    FLAWS[topic](results[topic])
    monkeypatch.setattr(how_fast, "saved", lambda: results)
    with pytest.raises(SystemExit, match=how_fast.SOURCES[topic].results.name):
        how_fast.main(["--save"], readme)
    assert "earlier figures" in readme.read_text()


def test_a_single_row_from_another_release_is_refused():
    results = how_fast.saved()
    results["failing backends"]["scenarios"]["frozen"]["balancer"]["version"] = "0.0.1"
    assert "failures.json: from 0.0.1" in how_fast.doubts(results)
