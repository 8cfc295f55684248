"""Drops the capabilities that the process does not need, at startup and before any outside input is read.

IPVS, network sysctls, addresses and netfilter need only CAP_NET_ADMIN; :func:`needed` adds the optional ones.

The bounding set is reduced where permitted, and ``no_new_privs`` is set, so no child program regains a capability. With an
empty ambient set, children of a non-root process get no capabilities; a thread that starts a program which needs them, such
as ``nft``, raises them for itself.
"""

import grp
import os
import pwd
from collections.abc import Collection
from dataclasses import dataclass
from typing import Self

from pyminuteman._system import capabilities
from pyminuteman._system.capabilities import Capability, Privileges
from pyminuteman.errors import ConfigurationError, MinutemanError


class RightsMissing(MinutemanError):
    """A needed capability is missing, or dropping the others failed. Some may be gone already, so the process must exit."""


def needed(
    *, namespaces: bool = False, low_ports: bool = False, legacy_iptables: bool = False, floating: bool = False
) -> frozenset[Capability]:
    """The capabilities needed for these features.

    Args:
        namespaces: Other network namespaces are programmed.
        low_ports: A privileged port is bound, such as 53 for DNS, or 443 to reset the clients of a VIP.
        legacy_iptables: ``iptables-legacy`` is called, which opens a raw socket; nft and iptables-nft do without.
        floating: There are floating addresses, for which ARP or NDP is sent through a packet socket.
    """
    required = {Capability.NET_ADMIN}
    if namespaces:
        required.add(Capability.SYS_ADMIN)
    if low_ports:
        required.add(Capability.NET_BIND_SERVICE)
    if legacy_iptables or floating:
        required.add(Capability.NET_RAW)
    return frozenset(required)


@dataclass(frozen=True, slots=True)
class User:
    """The user to switch to, never root. ``groups`` are the supplementary groups."""

    name: str
    uid: int
    gid: int
    groups: tuple[int, ...] = ()

    @classmethod
    def named(cls, text: str) -> Self:
        """Look up ``USER`` or ``USER:GROUP``, by name or by the number of an existing entry.

        Raises:
            ConfigurationError: No such user or group, or the user is root.
        """
        name, colon, group = text.partition(":")
        try:
            entry = pwd.getpwuid(int(name)) if name.isascii() and name.isdigit() else pwd.getpwnam(name)
        except KeyError, ValueError, OverflowError:
            how = "create it with systemd-sysusers, or with useradd --system --no-create-home"
            raise ConfigurationError(None, "user", f"there is no user {name!r}; {how}") from None
        gid = entry.pw_gid
        if colon:
            try:
                gid = (grp.getgrgid(int(group)) if group.isascii() and group.isdigit() else grp.getgrnam(group)).gr_gid
            except KeyError, ValueError, OverflowError:
                raise ConfigurationError(None, "user", f"there is no group {group!r}") from None
        if entry.pw_uid == 0:
            raise ConfigurationError(None, "user", f"{name!r} is root; leave the user out to stay root")
        return cls(entry.pw_name, entry.pw_uid, gid, tuple(os.getgrouplist(entry.pw_name, gid)))


def drop(keep: Collection[Capability], user: User | None = None) -> Privileges:
    """Permanently drop all other capabilities, and return the result. Call it while the process has one thread.

    Child programs inherit the capabilities that are kept, through the ambient set.

    Args:
        keep: See :func:`needed`.
        user: The user to switch to, if any. A process that stays root also loses access to other users' files.

    Raises:
        RightsMissing: A capability in ``keep`` is missing, there are other threads, or the kernel refused.
    """
    # Capabilities are per thread (capabilities(7)): existing threads would keep theirs, later ones inherit ours.
    threads = len(os.listdir("/proc/self/task"))  # noqa: PTH208 - Path.iterdir is no shorter
    if threads != 1:
        raise RightsMissing(f"there are {threads} threads, but privileges must be dropped before a second thread starts")
    before = Privileges.now()
    wanted = sum(1 << capability for capability in set(keep))
    missing = [str(capability) for capability in sorted(keep) if not before.permitted & 1 << capability]
    if missing:
        names = " and ".join(missing)
        hint = "run it as root, or by a unit with AmbientCapabilities="
        raise RightsMissing(f"the process has no {names}: {hint}{' '.join(missing)}")
    try:
        _drop(before, wanted, user)
    except OSError as error:
        raise RightsMissing(error.strerror) from error
    return _checked(wanted, user)


def _drop(before: Privileges, wanted: int, user: User | None) -> None:
    # Skip steps already in effect, so a hardened systemd unit sees no system call that its filter forbids.
    if before.may(Capability.SETPCAP):
        capabilities.drop_from_bounding(before.bounding & ~wanted)
    if user is not None and (before.uid, before.gid) != (user.uid, user.gid):
        _become(user)
    now = Privileges.now()
    if (now.effective, now.permitted, now.inheritable) != (wanted, wanted, wanted):
        capabilities.set_capabilities(wanted, wanted, wanted)
        now = Privileges.now()
    capabilities.set_ambient(now.ambient, wanted)
    if not now.no_new_privs:
        capabilities.set_no_new_privs()


def _become(user: User) -> None:
    capabilities.keep_capabilities(keep=True)
    try:
        os.setgroups(list(user.groups or (user.gid,)))
        os.setresgid(user.gid, user.gid, user.gid)
        os.setresuid(user.uid, user.uid, user.uid)
    except OSError as error:
        raise RightsMissing(
            f"this process cannot become {user.name} ({error.strerror}): start it as root, or as {user.name}"
        ) from error
    capabilities.keep_capabilities(keep=False)


def _checked(wanted: int, user: User | None) -> Privileges:
    now = Privileges.now()
    sets = (now.effective, now.permitted, now.inheritable, now.ambient)
    is_user = user is None or (now.uid, now.gid) == (user.uid, user.gid)
    if set(sets) != {wanted} or not now.no_new_privs or not is_user:
        raise RightsMissing(f"privileges were not dropped as requested: {now}")
    return now
