"""Replay protection: a sliding window of counters per sender, for a bounded number of senders.

Pure. The window is that of RFC 6479 (the anti-replay of IPsec and WireGuard). A newer counter advances it, a counter
inside it is accepted once, and a counter behind it is rejected.
"""

from collections import OrderedDict
from typing import ClassVar, Final, NamedTuple

WINDOW: Final = 1024
"""Counters that a window spans. UDP reorders by only a few, but the sender may use hundreds for other peers in between."""
TAIL_BYTES: Final = 16
"""The end of a message tells it from another one with the same counter. With a key, these bytes depend on all of it."""
BEHIND_MAX: Final = 16
"""Senders that can be noted as behind at a time. A further one is noted at its next message, once there is room."""


class Seen(NamedTuple):
    """The message with the highest counter that was opened under a boot id."""

    boot: bytes
    counter: int
    tail: bytes


class ReplayWindow:
    """A bitmap of the last :attr:`span` counters of one sender. Bit ``n`` is set if counter ``highest - n`` was seen."""

    __slots__ = ("_highest", "_seen")
    span: ClassVar[int] = WINDOW
    _mask: ClassVar[int] = (1 << WINDOW) - 1

    def __init_subclass__(cls) -> None:
        cls._mask = (1 << cls.span) - 1

    def __init__(self) -> None:
        self._highest = -1
        self._seen = 0

    def refusal(self, counter: int) -> str | None:
        """Why a counter is refused: ``"replayed"``, ``"stale"`` (too far behind to tell), or None when it is new."""
        behind = self._highest - counter
        if behind < 0:
            return None
        if behind >= self.span:
            return "stale"
        return "replayed" if self._seen >> behind & 1 else None

    def add(self, counter: int) -> None:
        """Mark an accepted counter as seen. Call this only after authenticating its message."""
        ahead = counter - self._highest
        if ahead > 0:
            self._seen = (self._seen << ahead | 1) & self._mask if ahead < self.span else 1
            self._highest = counter
        else:
            self._seen |= 1 << -ahead


class _SenderWindow(ReplayWindow):
    __slots__ = ("tail",)
    tail: bytes

    @property
    def highest(self) -> int:
        return self._highest


class ReplayWindows:
    """Replay windows by sender. Beyond ``limit``, the least recently used is evicted.

    Only authenticated senders get a window, so an attacker without the key cannot force an eviction.
    """

    __slots__ = ("_behind", "_limit", "_windows", "forgotten")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._windows: OrderedDict[bytes, _SenderWindow] = OrderedDict()
        self._behind: dict[bytes, Seen] = {}
        self.forgotten = 0
        """Evicted windows. Earlier messages of their senders could be replayed once."""

    def __len__(self) -> int:
        return len(self._windows)

    def refusal(self, sender: bytes, counter: int) -> str | None:
        window = self._windows.get(sender)
        return None if window is None else window.refusal(counter)

    def note_if_behind(self, sender: bytes, counter: int) -> None:
        """Note a sender whose counter is not above its highest. It may have been rolled back."""
        window = self._windows.get(sender)
        if window is None or counter > window.highest:
            return
        if len(self._behind) < BEHIND_MAX:
            # The first note stays: a sender that was rolled back may soon pass its highest counter, and so hide the proof.
            self._behind.setdefault(sender, Seen(sender, window.highest, window.tail))

    def take_behind(self) -> list[Seen]:
        behind, self._behind = self._behind, {}
        return list(behind.values())

    def add(self, sender: bytes, counter: int, tail: bytes = b"") -> None:
        window = self._windows.get(sender)
        if window is None:
            window = self._windows[sender] = _SenderWindow()
            if len(self._windows) > self._limit:
                self._windows.popitem(last=False)
                self.forgotten += 1
        else:
            self._windows.move_to_end(sender)
        if counter > window.highest:
            window.tail = tail
        window.add(counter)
