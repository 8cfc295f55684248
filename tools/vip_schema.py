"""Writes the settings of ``pyminuteman/vips/settings.py`` into the JSON schema of VIP files.

The rest of it is edited by hand.
"""

import json
from pathlib import Path

from pyminuteman.vips.settings import DEFAULTS, SETTINGS, Setting

SCHEMA = Path(__file__).parent.parent / "pyminuteman/sources/vips.schema.json"
# The settings stand between these two lines.
_BEFORE = '        "port": { "$ref": "#/$defs/port" },\n'
_AFTER = '        "backend": '


def _line(setting: Setting) -> str:
    schema = dict(setting.schema)
    default = setting.plain(DEFAULTS)
    if default is not None:
        schema["default"] = default
    return f'        "{setting.key}": {json.dumps(schema)},\n'


def with_settings(text: str) -> str:
    """The text of the schema, with the settings as they are now."""
    start = text.index(_BEFORE) + len(_BEFORE)
    end = text.index(_AFTER, start)
    return text[:start] + "".join(map(_line, SETTINGS)) + text[end:]


if __name__ == "__main__":
    SCHEMA.write_text(with_settings(SCHEMA.read_text()))
