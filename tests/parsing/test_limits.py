"""Oversized input is refused before it is costly, and errors quote only a little of it."""

import difflib  # noqa: F401 - its import would count as the memory of a scheduler's name
import tomllib
import tracemalloc
from contextlib import suppress
from typing import Any

import pytest

from pyminuteman.errors import ConfigurationError
from pyminuteman.ipvs import parse_table
from pyminuteman.parsing.limits import has_too_many_values
from pyminuteman.parsing.positions import json_lines
from pyminuteman.parsing.text import key_in_text, parse
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.document import parse_document, parse_vip

LONG = "a" * 5000
HUGE = 16**5000
RULE = "-A -t 198.18.0.1:80"


@pytest.mark.parametrize("line", ["KEY = 1", "[KEY]", "[[KEY]]", "x = { KEY = 1 }"])
@pytest.mark.parametrize("part", ["a", ' "=" ', "'#'"])
def test_a_key_with_many_parts_is_refused(line: str, part: str) -> None:
    assert parse("toml", line.replace("KEY", ".".join([part] * 32)), "F")
    with pytest.raises(ConfigurationError, match="line 2: it is nested too deeply: a key has more than 32 parts"):
        parse("toml", "\n" + line.replace("KEY", ".".join([part] * 33)), "F")


@pytest.mark.parametrize(
    "value", ['"\\"DOTS"', "'DOTS'", '"""\n""DOTS""""', "''" + "'\nDOTS'" + "''", "1 # DOTS", str([1.5] * 40)]
)
def test_dots_outside_of_keys_do_not_count(value: str) -> None:
    text = "x = " + value.replace("DOTS", "a." * 40)
    assert parse("toml", text, "F") == tomllib.loads(text)


@pytest.mark.parametrize(
    ("line", "piece"),
    [
        ('title = "LONG"', "a\\n"),
        ('title = """LONG"""', '\\"'),
        ("title = '''LONG'''", "'a"),
        ("scheduler = 'LONG'", "a"),
        ("port = LONG", "1"),
        ("port = 1.LONG", "1_1"),
        ("port = 0xLONG", "f"),
    ],
)
def test_a_long_value_takes_only_a_few_times_its_size(line: str, piece: str) -> None:
    text = f"# {'.' * 40}\nlisten = 'tcp://198.18.0.1:80'\n" + line.replace("LONG", piece * 20_000)
    tracemalloc.start()
    try:
        with suppress(ConfigurationError, SourceError):
            parse_vip(parse("toml", text, "F"), "F")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 20 * len(text)


def test_many_digits_are_refused_only_in_a_number() -> None:
    digits = "1" * 10_001
    assert parse("toml", f"a = '{digits}' # {digits}", "F") == {"a": digits}
    with pytest.raises(ConfigurationError, match="line 2: a number has more than 10,000 digits"):
        parse("toml", f"a = '{digits}'\nb = {digits}", "F")


@pytest.mark.parametrize("value", ["{},", '"text",'])
def test_a_flood_of_values_is_refused_unparsed(value: str) -> None:
    with pytest.raises(ConfigurationError, match="far more values"):
        parse("json", "[" + value * 600_000, "F")


def test_the_densest_valid_document_is_no_flood() -> None:
    assert not has_too_many_values(('{"backend":[' + '"::2",' * 10_000 + '"::3"]},') * 60)


def test_one_error_does_not_collect_the_lines_of_a_whole_file() -> None:
    text = '{"a": [1, 2],\n"b": [3,\n4], "c": 5}'
    assert json_lines(text, only=("b", 1)) == {("b",): 2, ("b", 1): 3}
    assert json_lines(text, only=()) == {}
    assert key_in_text("json", text, ("b", 7)) == "line 2 (b[7])"


@pytest.mark.parametrize("rest", ['"LONG', '"#LONG"', '"a" LONG'])
def test_a_long_rule_is_refused_but_a_long_comment_is_not(rest: str) -> None:
    rest = rest.replace("LONG", LONG)
    assert parse_table(f"{RULE} # {rest}") == parse_table(RULE)
    with pytest.raises(ConfigurationError, match="more than 4096 characters"):
        parse_table(f"{RULE} -s {rest}")


@pytest.mark.parametrize(("kind", "text"), [("toml", "[LONG]\n[LONG]"), ("json", '{"LONG": 1, "LONG": 2}')])
def test_a_long_key_is_not_quoted_whole(kind: str, text: str) -> None:
    with pytest.raises(ConfigurationError, match=r"^.{1,250} twice"):
        parse(kind, text.replace("LONG", LONG), "F")


def test_a_long_word_of_a_rule_is_not_quoted_whole() -> None:
    with pytest.raises(ConfigurationError, match=r"^.{1,250} is not an option"):
        parse_table(LONG)


@pytest.mark.parametrize(
    "wrong",
    [
        {"scheduler": LONG},
        {"prefer": LONG},
        {"flags": [LONG]},
        {"flags": [HUGE]},
        {"persistence": {"netmask": HUGE}},
        {"backend": [LONG]},
        {"listen": f"tcp://{LONG}:80"},
        {"listen": f"tcp://198.18.0.1:{'1' * 5000},2"},
        {"listen": None, "name": LONG, "port": 80},
    ],
)
def test_a_long_value_is_not_quoted_whole(wrong: dict[str, Any]) -> None:
    with pytest.raises(SourceError, match=r"^.{1,250}$"):
        parse_vip({"listen": "tcp://198.18.0.1:80", **wrong}, "F")


def test_a_huge_version_is_an_ordinary_error() -> None:
    with pytest.raises(SourceError, match="is not supported"):
        parse_document({"version": HUGE}, "F")
