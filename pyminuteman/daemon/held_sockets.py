"""Lets systemd hold the DNS server's sockets across a restart, so that queries wait in them for the next daemon.

This is the file descriptor store of sd_notify(3) and sd_listen_fds(3). systemd empties it when the service stops for good.
"""

import os
import socket
from typing import Final

from pyminuteman._system.listening import HeldSockets
from pyminuteman.addresses import Endpoint
from pyminuteman.daemon.notify import Notifier

_NAME: Final = "dns"
_FIRST_DESCRIPTOR: Final = 3


def held_sockets(notifier: Notifier, bind: Endpoint | None) -> HeldSockets:
    """Take over the last daemon's sockets, or give them up if the address has changed."""
    pid, _, names = (os.environ.pop(f"LISTEN_{key}", "") for key in ("PID", "FDS", "FDNAMES"))
    passed = names.split(":") if pid == str(os.getpid()) else []
    inherited = [socket.socket(fileno=number) for number, name in enumerate(passed, _FIRST_DESCRIPTOR) if name == _NAME]
    for held in inherited:
        held.set_inheritable(False)
    if any(Endpoint(*sock.getsockname()[:2]) != bind for sock in inherited):
        notifier.release(_NAME)
        while inherited:
            inherited.pop().close()
    return HeldSockets(inherited, lambda descriptors: notifier.hold(_NAME, descriptors))
