"""The options of the Docker source."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from pyminuteman.http_client import HttpOptions

SOCKET: Final = "/var/run/docker.sock"
LOCAL_URL: Final = "http://docker"


@dataclass(frozen=True, slots=True, kw_only=True)
class DockerOptions:
    """Options of the Docker source.

    Attributes:
        url: ``https://host:2376``; only a placeholder if ``http.unix_socket`` is set.
        hosts: The external addresses of the engine's host; the first is that of its minuteman daemon. If empty, the node's
            addresses, this host's outbound ones or the URL's host are used.
        only_here: Clients are on this host only: containers need not be published.
        silence_seconds: Reopen the stream and list again after this long without an event.
    """

    url: str = field(default=LOCAL_URL, repr=False)
    http: HttpOptions = field(default_factory=lambda: HttpOptions(unix_socket=Path(SOCKET)))
    hosts: tuple[str, ...] = ()
    only_here: bool = False
    silence_seconds: float = 300.0
