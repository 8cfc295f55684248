"""What reads from the network, fuzzed: with coverage for a guide where there is atheris, and blindly everywhere."""

import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.fuzz import fuzz_wire
from tests.fuzz.running import assert_finds_nothing

pytestmark = pytest.mark.dev_tools

SEEDS = fuzz_wire.seeds()


@pytest.mark.parametrize("name", SEEDS)
def test_the_seeds_are_read(name: str) -> None:
    fuzz_wire.run(SEEDS[name])
    assert {seed[0] for seed in SEEDS.values()} == set(range(fuzz_wire.READERS))


@given(st.binary(max_size=400))
def test_any_bytes_are_read_or_refused(data: bytes) -> None:
    fuzz_wire.run(data)


@given(st.sampled_from(sorted(SEEDS)), st.lists(st.tuples(st.integers(0, 2000), st.integers(1, 255)), min_size=1, max_size=4))
def test_seeds_that_are_altered_are_read_or_refused(name: str, changes: list[tuple[int, int]]) -> None:
    data = bytearray(SEEDS[name])
    for place, change in changes:
        data[1 + place % (len(data) - 1)] ^= change
    fuzz_wire.run(bytes(data))


@pytest.mark.skipif(find_spec("atheris") is None, reason="atheris has no wheel for this interpreter: not fuzzed with coverage")
def test_a_fuzzer_with_coverage_for_a_guide_finds_nothing_in_some_seconds(tmp_path: Path) -> None:
    program = [sys.executable, "-m", "tests.fuzz.fuzz_wire"]
    assert_finds_nothing([*program, str(tmp_path / "corpus"), "-max_len=1300", f"-artifact_prefix={tmp_path}/"])
