"""The dashboard as a picture that moves: an SVG, which shows each line for as long as it stood on the screen."""

import io
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple
from xml.sax.saxutils import escape

from rich.console import Console
from rich.segment import Segment
from rich.terminal_theme import DIMMED_MONOKAI

from demo.live import LiveScreen
from demo.plain import Event

_COLUMNS, _ROWS = 100, 24
_X, _Y = 8.4, 19.0
"""A character's width and a line's height."""
_FRAME_SECONDS: Final = 0.5
_LAST_SECONDS: Final = 4.0
"""How long the last picture stands, before it begins anew."""


class Frame(NamedTuple):
    """What was on the screen from then on."""

    seconds: float
    rows: tuple[str, ...]
    """As SVG."""


class Recording(LiveScreen):
    """Draws for nobody, and writes ``path`` when it is closed. The first picture is that of the first request."""

    def __init__(self, path: Path) -> None:
        """The file is written at the end."""
        self._path = path
        self._frames: list[Frame] = []
        super().__init__(
            Console(file=io.StringIO(), force_terminal=True, width=_COLUMNS, height=_ROWS, color_system="truecolor")
        )

    def show(self, event: Event) -> None:
        """See :meth:`LiveScreen.show`."""
        super().show(event)
        if self._tick is None or self._closed:
            return
        seconds = float(self._tick["seconds"])
        if not self._frames or seconds - self._frames[-1].seconds >= _FRAME_SECONDS:
            lines = self._console.render_lines(self._draw(), pad=False)
            self._frames.append(Frame(seconds, tuple(map(_as_svg, lines))))

    def close(self) -> None:
        """See :meth:`LiveScreen.close`."""
        super().close()
        if self._frames:
            self._path.write_text(animation(self._frames), encoding="utf-8")


def animation(frames: list[Frame]) -> str:
    """The whole file."""
    began, length = frames[0].seconds, frames[-1].seconds - frames[0].seconds + _LAST_SECONDS
    width, height = _COLUMNS * _X + 20, _ROWS * _Y + 20
    fonts = "ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace"
    looks = f'font-family="{fonts}" font-size="14" fill="#d8dee9"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width:g} {height:g}" {looks}>',
        "<style>text { white-space: pre }</style>",
        f'<rect width="{width:g}" height="{height:g}" rx="8" fill="#1b1f27"/>',
        (
            f'<rect width="0" height="0"><animate id="t" attributeName="x" begin="0s;t.end" dur="{length:.1f}s" '
            'values="0;0"/></rect>'
        ),
    ]
    for row in range(_ROWS):
        parts += [
            f'<g transform="translate(10 {row * _Y + 24:g})" visibility="hidden">'
            f'<set attributeName="visibility" to="visible" begin="t.begin+{start - began:.1f}s" '
            f'dur="{end - start:.1f}s"/>{text}</g>'
            for start, end, text in _spans(frames, row, began + length)
            if text
        ]
    return "\n".join([*parts, "</svg>", ""])


def _spans(frames: list[Frame], row: int, end: float) -> list[tuple[float, float, str]]:
    """From when until when that row had which text."""
    texts = [(frame.seconds, frame.rows[row] if row < len(frame.rows) else "") for frame in frames]
    changes = [text for at, text in enumerate(texts) if not at or texts[at - 1][1] != text[1]]
    return [(start, until, text) for (start, text), (until, _) in pairwise([*changes, (end, "")])]


def _as_svg(line: list[Segment]) -> str:
    parts, column = [], 0
    for text, style, _ in Segment.simplify(line):
        if text.strip():
            colour = style.color.get_truecolor(DIMMED_MONOKAI).hex if style and style.color else ""
            looks = f' fill="{colour}"' if colour else ' opacity=".6"' if style and style.dim else ""
            looks += ' font-weight="bold"' if style and style.bold else ""
            lead = len(text) - len(text.lstrip())
            shown = text.strip()
            place = f'x="{(column + lead) * _X:g}" textLength="{len(shown) * _X:g}"'
            parts.append(f"<text {place}{looks}>{escape(shown)}</text>")
        column += len(text)
    return "".join(parts)
