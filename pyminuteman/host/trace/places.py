"""Finds the network namespace of a name in /run/netns, of a path, or of a container."""

import http.client
import json
import os
import socket
import struct
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import quote

from pyminuteman.errors import ConfigurationError
from pyminuteman.host.netns.namespaces import in_namespace

_ENGINES: Final = ("/var/run/docker.sock", "/run/podman/podman.sock")
_TIMEOUT_SECONDS: Final = 10.0
_ANSWER_MAX_BYTES: Final = 1 << 22


def find_place(text: str) -> str | None:
    """The path of the namespace; None if it is our own.

    Raises:
        ConfigurationError: There is no such namespace or running container.
        HostSetupError: The path is not a network namespace, or we may not enter it.
    """
    named = Path("/run/netns", text)
    path = text if "/" in text else str(named) if text and named.exists() else _container(text)
    own = Path("/proc/thread-self/ns/net")
    return None if in_namespace(path, own.readlink) == own.readlink() else path


def _container(name: str) -> str:
    missing = f"there is no network namespace {name!r} in /run/netns"
    chosen = os.environ.get("DOCKER_HOST", "")
    if chosen and not chosen.startswith("unix://"):
        raise ConfigurationError(None, "--from", f"{missing}, and DOCKER_HOST does not name a socket of this host")
    engine = chosen.removeprefix("unix://") or next((path for path in _ENGINES if Path(path).exists()), None)
    if engine is None:
        raise ConfigurationError(None, "--from", f"{missing}, and no container engine listens at {_ENGINES[0]}")
    try:
        with socket.socket(socket.AF_UNIX) as sock, closing(http.client.HTTPConnection("localhost")) as connection:
            sock.settimeout(_TIMEOUT_SECONDS)
            sock.connect(engine)
            (engine_pid,) = struct.unpack_from("i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
            connection.sock = sock
            connection.request("GET", f"/containers/{quote(name, safe='')}/json")  # ContainerInspect of the Engine API
            response = connection.getresponse()
            if response.status != http.client.OK:
                raise ConfigurationError(
                    None, "--from", f"{missing}, and {engine} has no such container (HTTP {response.status})"
                )
            pid = int(json.loads(response.read(_ANSWER_MAX_BYTES))["State"]["Pid"])
    except (OSError, http.client.HTTPException, ValueError, LookupError, TypeError) as error:
        raise ConfigurationError(
            None, "--from", f"{missing}, and the container engine at {engine} could not be asked: {error}"
        ) from error
    if not pid:
        raise ConfigurationError(None, "--from", f"the container {name} is not running")
    # The number belongs to the engine's process namespace, which need not be ours.
    is_ours = Path(f"/proc/{engine_pid}/ns/pid").readlink() == Path("/proc/self/ns/pid").readlink()
    return f"{'' if is_ours else f'/proc/{engine_pid}/root'}/proc/{pid}/ns/net"
