"""The README's table shows the saved results, says which releases they come from, and takes no unsound run."""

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


def test_a_single_row_from_another_release_is_admitted():
    results = how_fast.saved()
    results["failing backends"]["scenarios"]["frozen"]["balancer"]["version"] = "0.0.1"
    assert "0.0.1 (failing backends)" in how_fast.markdown(results).splitlines()[-1]


def test_figures_of_one_release_need_no_list():
    assert how_fast.releases({"1.0": ["instructions", "membership"]}) == "All these figures come from release 1.0."
