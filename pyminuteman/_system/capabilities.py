"""Linux capabilities: read them, drop them, and confine such changes to a temporary thread.

Capability sets are per thread (capabilities(7)), and a child inherits those of the thread that forked. So to start a program
with other privileges, a temporary thread (:func:`in_own_thread`) changes its own sets and spawns it. No code runs between fork
and exec, and other threads are unaffected.
"""

import ctypes
import struct
import threading
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from errno import EAGAIN
from pathlib import Path
from typing import Final, Self

from pyminuteman._system.libc import errno_error, libc

# linux/prctl.h
_PR_SET_KEEPCAPS: Final = 8
_PR_CAPBSET_DROP: Final = 24
_PR_SET_NO_NEW_PRIVS: Final = 38
_PR_CAP_AMBIENT: Final = 47
_PR_CAP_AMBIENT_RAISE: Final = 2
_PR_CAP_AMBIENT_LOWER: Final = 3
# linux/capability.h: _LINUX_CAPABILITY_VERSION_3, and two structures of 32 bits each
_VERSION: Final = 0x20080522
_HEADER: Final = struct.Struct("=Ii")
_WORDS: Final = struct.Struct("=6I")
_LOW: Final = 0xFFFF_FFFF


class Capability(IntEnum):
    """The capabilities this package uses, numbered as in linux/capability.h."""

    SETPCAP = 8
    NET_BIND_SERVICE = 10
    NET_ADMIN = 12
    NET_RAW = 13
    SYS_ADMIN = 21
    LEASE = 28

    def __str__(self) -> str:
        return f"CAP_{self.name}"


@dataclass(frozen=True, slots=True)
class Privileges:
    """A thread's credentials and capability sets. The sets are bit masks: bit 12 is CAP_NET_ADMIN."""

    uid: int
    gid: int
    effective: int
    permitted: int
    inheritable: int
    bounding: int
    ambient: int
    no_new_privs: bool

    @classmethod
    def now(cls) -> Self:
        lines = Path("/proc/thread-self/status").read_text(encoding="ascii", errors="replace").splitlines()
        fields = {name: value.split() for name, _, value in (line.partition(":") for line in lines)}

        def mask(name: str) -> int:
            return int(fields[name][0], 16)

        return cls(
            uid=int(fields["Uid"][1]),
            gid=int(fields["Gid"][1]),
            effective=mask("CapEff"),
            permitted=mask("CapPrm"),
            inheritable=mask("CapInh"),
            bounding=mask("CapBnd"),
            ambient=mask("CapAmb"),
            no_new_privs=fields["NoNewPrivs"] == ["1"],
        )

    def may(self, capability: Capability) -> bool:
        """Whether the capability is in the effective set."""
        return bool(self.effective & 1 << capability)


def numbers(mask: int) -> Iterator[int]:
    """The numbers of the capabilities that are set in a bit mask."""
    return (number for number in range(mask.bit_length()) if mask >> number & 1)


# The calls below change the calling thread, and raise OSError where the kernel refuses.


def set_capabilities(effective: int, permitted: int, inheritable: int) -> None:
    """Call capset(2). A capability that is no longer permitted or inheritable also leaves the ambient set."""
    sets = (effective, permitted, inheritable)
    words = _WORDS.pack(*(mask & _LOW for mask in sets), *(mask >> 32 for mask in sets))
    _check_result(libc().capset(_HEADER.pack(_VERSION, 0), words), "set capabilities")


def set_ambient(before: int, wanted: int) -> None:
    """Change the ambient set, which programs started by a non-root user inherit."""
    for number in numbers(before ^ wanted):
        how = _PR_CAP_AMBIENT_RAISE if wanted >> number & 1 else _PR_CAP_AMBIENT_LOWER
        _prctl("set an ambient capability", _PR_CAP_AMBIENT, how, number)


def drop_from_bounding(surplus: int) -> None:
    """Drop capabilities from the bounding set; needs CAP_SETPCAP."""
    for number in numbers(surplus):
        _prctl("take a capability out of the bounding set", _PR_CAPBSET_DROP, number)


def keep_capabilities(*, keep: bool) -> None:
    """Set whether the permitted set survives a switch from root to another user."""
    _prctl("keep capabilities" if keep else "keep no capabilities", _PR_SET_KEEPCAPS, int(keep))


def set_no_new_privs() -> None:
    """Stop exec from granting privileges, even for setuid files. Irreversible, and inherited by children."""
    _prctl("set no_new_privs", _PR_SET_NO_NEW_PRIVS, 1)


def add_ambient(wanted: Iterable[Capability]) -> None:
    """Pass these capabilities, if permitted, to programs that this thread starts.

    For root this makes no difference: its programs get all of its capabilities anyway.
    """
    now = Privileges.now()
    ours = sum(1 << capability for capability in set(wanted)) & now.permitted
    if ours & ~now.inheritable:
        set_capabilities(now.effective, now.permitted, now.inheritable | ours)
    set_ambient(now.ambient, now.ambient | ours)


def drop_all_capabilities() -> None:
    """Drop every capability of this thread and of the programs it starts.

    The bounding set can stay: with ``no_new_privs`` not even root's children exceed their parent's permitted set. Redundant
    calls are skipped, because a seccomp filter may forbid them.
    """
    now = Privileges.now()
    if now.effective or now.permitted or now.inheritable:
        set_capabilities(0, 0, 0)
    if not now.no_new_privs:
        set_no_new_privs()


def in_own_thread[T](work: Callable[[], T]) -> T:
    """Run ``work`` in a new thread and wait for it, so that changes to namespaces or privileges end with that thread.

    Raises:
        OSError: EAGAIN if no thread can be started. Exceptions from ``work`` are re-raised.
    """
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(work())
        except BaseException as error:  # noqa: BLE001 - raised again in the thread that waits
            errors.append(error)

    thread = threading.Thread(target=run, name="errand", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise OSError(EAGAIN, str(error)) from error
    thread.join()
    if errors:
        raise errors[0]
    return results[0]


def _prctl(what: str, option: int, *arguments: int) -> None:
    words = [ctypes.c_ulong(word) for word in (*arguments, 0, 0, 0, 0)[:4]]
    _check_result(libc().prctl(ctypes.c_int(option), *words), what)


def _check_result(result: int, what: str) -> None:
    if result != 0:
        raise errno_error(f"the kernel refuses to {what}")
