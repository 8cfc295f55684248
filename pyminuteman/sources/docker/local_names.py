"""The names that the engine's own DNS gives to containers, and their collisions with the names of VIPs.

On a user-defined network, Docker answers for each container's name and aliases (docs.docker.com/engine/network). A client with
our search domain tries that domain first (resolv.conf(5), ``ndots``), and so gets the VIP of the same name instead.
"""

import logging
from collections.abc import Awaitable, Callable, Container, Iterator
from http import HTTPStatus
from typing import Final, NoReturn

import trio

from pyminuteman.errors import MinutemanError
from pyminuteman.http_client import HttpError
from pyminuteman.sources.docker.containers import Event
from pyminuteman.sources.docker.labels import FRAMEWORK, read_labels
from pyminuteman.sources.lenient_json import labels, rows, table, text
from pyminuteman.vips.naming.names import dns_name

_ACTIONS: Final = frozenset({"start", "restart", "restore", "die", "died", "rename", "connect", "disconnect"})
_WITHOUT_NAMES: Final = frozenset({"bridge", "host", "none", "podman"})
_RETRY_SECONDS: Final = 2.0
_log = logging.getLogger("pyminuteman.sources")


class LocalNames:
    """Follows all running containers, also those without labels. It does so on the side, so that no VIP waits for it."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[str, set[str]]] = {}
        self._stale: set[str] = set()
        self._changed = trio.Event()

    def listed(self, answer: object) -> None:
        """Apply ``/containers/json``."""
        self._stale.update(self._known)
        for row in rows(answer):
            if row.get("State") == "running":
                self._stale.add(text(row.get("Id")))
        self._changed.set()

    def apply(self, event: Event) -> None:
        if event.action in _ACTIONS:
            self._stale.add(event.container)
            self._changed.set()

    async def follow(self, inspect: Callable[[str], Awaitable[object]]) -> NoReturn:
        """Inspect the containers that have changed, one at a time."""
        while True:
            if self._stale:
                await trio.sleep(_RETRY_SECONDS)
            else:
                await self._changed.wait()
            stale, self._stale = self._stale, set()
            self._changed = trio.Event()
            for container_id in stale:
                try:
                    self._take(container_id, await inspect(container_id))
                except MinutemanError as error:
                    if isinstance(error, HttpError) and error.status == HTTPStatus.NOT_FOUND:
                        self._known.pop(container_id, None)
                    else:
                        self._stale.add(container_id)
                except Exception as error:  # noqa: BLE001 - one container must not stop the source
                    _log.warning("the names of container %.12s cannot be read: %s", container_id, type(error).__name__)

    def _take(self, container_id: str, answer: object) -> None:
        self._known.pop(container_id, None)
        row = table(answer)
        if table(row.get("State")).get("Status") not in {"running", "paused"}:
            return
        container = text(row.get("Name")).removeprefix("/")
        names = _names_on_networks(container, row.get("NetworkSettings"))
        if not names:
            return
        own = _names_of_own_vips(container, row.get("Config"))
        # A name with a dot is tried as it is before any search domain.
        searched = {name.lower() for name in names if "." not in name}
        self._known[container_id] = container, {name for name in searched if _vip_name(name) not in own}

    def collisions(self, vip_names: Container[str]) -> Iterator[str]:
        """Describe each container that has the name of a VIP which its own labels do not ask for."""
        found: list[tuple[str, str]] = []
        for container, names in self._known.values():
            found += [(name, container) for name in names if _vip_name(name) in vip_names]
        for name, container in sorted(found):
            yield (
                f"the VIP {_vip_name(name)} takes the name {name} from the container {container}: clients on that "
                "container's network reach the VIP instead if they have our dns_search line. Rename the VIP or the service"
            )


def _names_on_networks(container: str, network_settings: object) -> set[str]:
    names = set()
    networks = table(table(network_settings).get("Networks"))
    for network in networks.keys() - _WITHOUT_NAMES:
        names.add(container)
        aliases = table(networks[network]).get("Aliases")
        if isinstance(aliases, list):
            names.update(map(text, aliases))
    return names


def _names_of_own_vips(container: str, config: object) -> set[str]:
    names = set()
    its_labels = labels(table(config).get("Labels"))
    for group in read_labels(container, its_labels, {}).groups:
        for listen in group.listens:
            if not isinstance(listen.host, str):  # a string is an address
                names.add(dns_name(listen.host))
    return names


def _vip_name(short_name: str) -> str:
    """The VIP that a query for this name finds. Our DNS server takes an underscore for a hyphen."""
    return f"{short_name.replace('_', '-')}.{FRAMEWORK}"
