"""What a benchmark says when its guest fails."""

from pyminuteman.testing.guest import DIED, TIMED_OUT

_LAST_CHARACTERS = 4000
_MEANINGS = {TIMED_OUT: " (out of time)", DIED: " (its kernel ended before its command)"}


def failure(status: int | None, console: bytes | str, stderr: bytes = b"") -> str:
    """The console is always shown, because a panic or a lack of memory appears only there. None: it has not ended."""
    lines = []
    for title, output in (("The guest's console", console), ("The guest's command", stderr)):
        text = output if isinstance(output, str) else output.decode(errors="replace")
        if text.strip():
            lines += [f"{title} said:", text.strip()[-_LAST_CHARACTERS:]]
    if status is not None:
        lines.append(f"The guest ended with status {status}{_MEANINGS.get(status, '')}.")
    return "\n".join(lines)
