"""Checks what the host must give to the daemon's container, before anything is changed.

Only ``MINUTEMAN_CONTAINER``, which our image sets, turns the checks on. Nothing is guessed from the surroundings: systemd's
unit has a read-only /proc/sys too, and a container can be a whole host that keeps its files.
"""

import logging
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from pyminuteman._system.capabilities import Capability, Privileges
from pyminuteman.config.settings import Configuration
from pyminuteman.host.kernel_modules import IPVSStep
from pyminuteman.host.sysctls import how_to_set, is_writable, read_sysctl, settings_for

_VARIABLE: Final = "MINUTEMAN_CONTAINER"
_LISTENING: Final = b"00010000"
"""The flags of a listener in /proc/net/unix: __SO_ACCEPTCON (unix_seq_show in net/unix/af_unix.c)."""
_log = logging.getLogger("pyminuteman.daemon")


def is_provided_for(config: Configuration, environment: Mapping[str, str]) -> bool:
    """Whether the daemon may start. Each thing that its container lacks is logged as an error, with the fix."""
    if environment.get(_VARIABLE, "") in {"", "0"}:
        return True
    lacks = list(_lacks(config))
    for lack in lacks:
        _log.error("%s", lack)
    return not lacks


def _lacks(config: Configuration) -> Iterator[str]:
    state = config.node.state_directory
    if not is_on_volume(state.resolve(), os.fsdecode(Path("/proc/self/mountinfo").read_bytes())):
        yield (
            f"{state} is not on a volume, so the next container would mistake this one's services for those of another "
            f"program. Add --volume /var/lib/minuteman:{state}, or that pair under 'volumes' in Compose"
        )
    has_network, has_right = _shares_network(), Privileges.now().may(Capability.NET_ADMIN)
    if not has_network:
        yield (
            "this container has a network of its own, so no VIP would work outside it. "
            "Add --network host, or 'network_mode: host' in Compose"
        )
    if not has_right:
        yield "this container may not program IPVS. Add --cap-add NET_ADMIN, or 'cap_add: [NET_ADMIN]' in Compose"
    if has_network and has_right:  # otherwise the host's kernel cannot be judged from here
        yield from _kernel_lacks(config)


def _kernel_lacks(config: Configuration) -> Iterator[str]:
    ipvs = IPVSStep().check()  # first, since it loads the module that has the sysctls
    if not ipvs.ok:
        yield f"{ipvs.what}. The engine must run as root, and the host must have IPVS: modprobe ip_vs"
        return
    wrong = {
        setting.name: setting.value
        for setting in settings_for(config.host.wanted)
        if setting.is_written
        and (value := read_sysctl(setting.name)) is not None
        and not setting.suits(value)
        and not is_writable(setting.name)
    }
    if wrong:
        yield (
            "VIPs need sysctls that this container cannot set, because /proc/sys is read-only. "
            f"On the host, type: {how_to_set(wrong)} && echo ip_vs >> /etc/modules-load.d/90-minuteman.conf"
        )


def _shares_network() -> bool:
    """Whether another program listens on a unix socket of this network namespace.

    On the host, the engine that started us does. A namespace that was made for this container has no listener yet. Devices
    would not tell: a host that is itself a container has a veth as its uplink too.
    """
    return any(line.split()[3:4] == [_LISTENING] for line in Path("/proc/net/unix").read_bytes().splitlines())


def is_on_volume(directory: Path, mountinfo: str) -> bool:
    """Whether a directory outlives its container, by the text of proc_pid_mountinfo(5).

    The root file system does not, nor does a whole tmpfs, which ``--tmpfs`` makes. A directory of a tmpfs is the host's.
    """
    deepest, lasts = 0, False
    for line in mountinfo.split("\n")[:-1]:
        mount, _, source = line.partition(" - ")
        root, escaped = mount.split(" ")[3:5]
        place = Path(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), escaped))
        if directory.is_relative_to(place) and len(place.parts) >= deepest:  # of two at one place, the later is on top
            deepest = len(place.parts)
            lasts = deepest > 1 and not (source.startswith("tmpfs ") and root == "/")
    return lasts
