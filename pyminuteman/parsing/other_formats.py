"""Recognises texts of other formats (YAML, keepalived, ipvsadm), for error messages that name them. Pure."""

import re
from typing import Final

_FORMAT_HINTS: Final = (
    (
        re.compile(r"^[ \t]*(global_defs|vrrp_instance|virtual_server(_group)?)\b.*\{", re.MULTILINE),
        "this is keepalived's configuration, which pyminuteman cannot read: see docs/how-to/migrate-from-keepalived.md",
    ),
    (
        re.compile(r"^(IP Virtual Server version|Prot LocalAddress:Port)", re.MULTILINE),
        "this is what ipvsadm -L prints, which cannot be read back: save the table with ipvsadm -Sn",
    ),
    (
        re.compile(r"^(---\s*$|[ \t]*(- )?[A-Za-z_][\w-]*:(\s|$))", re.MULTILINE),
        "this looks like YAML, which is not supported: write TOML or JSON",
    ),
)
_VALUE: Final = r"(?:^|[=:,\[])\s*"
"""What comes before a value: its key, the start of a list, or the element before it."""
_LINE_HINTS: Final = (
    (re.compile("[\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb]"), "there are typographic quotes in it: write \" or '"),
    (re.compile("\u00a0"), "it contains a no-break space, perhaps copied from a web page: replace it with a plain space"),
    (re.compile(r"[=:]\s*(True|False|None)\b"), "write true and false in lower case, and omit keys that have no value"),
    (re.compile(r"\r."), "its lines end in a carriage return alone: save it with Unix or Windows line ends"),
    (re.compile(r"^\s*```"), "the backticks of a Markdown page were copied too: remove that line"),
    (re.compile(r"^\s*(//|/\*)"), "JSON has no comments; in TOML, comments start with #"),
    (
        re.compile(_VALUE + r"(\d+\.\d+\.\d+\.\d|[0-9a-f:]{0,39}::|([0-9a-f]{1,4}:){4}|[a-z]{1,9}://)", re.IGNORECASE),
        'an address goes in quotes, as in "10.0.0.5" or "tcp://198.18.0.1:80"',
    ),
    (re.compile(_VALUE + r"\d[\d.]* ?[smhd]"), 'a time with a unit goes in quotes, as in "1m30s"'),
    (re.compile(r"=[\s\[]*(?!(true|false|inf|nan)\b)[A-Za-z/]"), 'text goes in quotes, as in name = "web"'),
)
_STRING_OR_COMMENT: Final = re.compile(r"""#.*|"(?:[^"\\]|\\.)*"|'[^']*'""")
_LINE_MAX: Final = 2000
"""How much of a line is searched for hints. JSON may be one line of megabytes."""
_LAST_COMMA: Final = re.compile(r",\s*[\]}]")
_LAST_COMMA_OF_TOML: Final = re.compile(r",\s*}")  # TOML allows a comma before ]


def recognised(text: str, line: int) -> str:
    """Return a hint that names the foreign format or the mistake in the line; empty if there is none."""
    lines = text.split("\n")
    is_toml = any(" = " in row and not row.lstrip().startswith("#") for row in lines[:50])
    if not text.lstrip().startswith(("{", "[")):
        for pattern, hint in _FORMAT_HINTS[:2] if is_toml else _FORMAT_HINTS:  # TOML with a typo is not YAML
            if pattern.search(text):
                return hint
    before, here, after = ["", *lines, ""][line - 1 : line + 2] if 0 < line <= len(lines) else ("", "", "")
    # A string that ends in a typographic quote is not closed, so its text stays.
    unquoted = _STRING_OR_COMMENT.sub('""', here[:_LINE_MAX])
    for pattern, hint in _LINE_HINTS:
        if pattern.search(unquoted):
            return hint
    # Depending on its version, Python reports the line of the comma or of the bracket.
    around = before.rstrip()[-1:] + here + after.lstrip()[:1]
    return "there is a trailing comma" if (_LAST_COMMA_OF_TOML if is_toml else _LAST_COMMA).search(around) else ""
