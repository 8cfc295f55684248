"""What ``check-config`` can learn from this host before the start. It sends nothing over the network."""

from collections.abc import Iterator
from pathlib import Path

from pyminuteman._system.local_addresses import address_towards, is_own
from pyminuteman.addresses import WILDCARDS, Endpoint
from pyminuteman.config.checks import Remark
from pyminuteman.config.settings import Configuration
from pyminuteman.extras import MissingExtra, check_extra
from pyminuteman.sources.kinds import kind_of
from pyminuteman.vips.check_files import closed_to_service, require_files
from pyminuteman.vips.health_check import InvalidHealthCheck


def host_remarks(config: Configuration) -> Iterator[Remark]:
    """Warnings that hold for this host. The configuration may be meant for another one, so none is an error."""
    listeners = {"node.bind": config.node.bind, "api.tcp": config.api.tcp, "names.dns_bind": config.names.dns_bind}
    for key, endpoint in listeners.items():
        if endpoint is not None and endpoint.address not in WILDCARDS and not is_own(endpoint.address):
            yield Remark(key, f"this host does not have {endpoint.address} now; the daemon waits for that address")
    contacts = [contact.address for contact in config.cluster.contacts if isinstance(contact, Endpoint)]
    if contacts and not any(map(address_towards, contacts)):
        yield Remark("cluster.contacts", "this host has no route to any of them now")
    checks = {f"source[{index}].health": source.health for index, source in enumerate(config.sources) if source.health}
    for key, health in {"health": config.health, **checks}.items():
        try:
            require_files(health.default_check)
        except InvalidHealthCheck as error:
            yield Remark(f"{key}.check", str(error))
        else:
            yield from (Remark(f"{key}.check", text) for text in closed_to_service([health.default_check]))
    api = config.api
    files = {"api.token_file": api.token_file, "api.cert": api.cert, "api.key": api.key, "api.client_ca": api.client_ca}
    for key, file in files.items():
        for text in closed_to_service([], [str(file or "")]):
            yield Remark(key, f"{text}. The daemon would not start. Give the file to that user with chown")
    try:
        check_extra("daemon")
    except MissingExtra as error:
        yield Remark("minuteman run", str(error))


def file_remarks(config: Configuration, draft: Path | None = None) -> tuple[list[Remark], list[Remark]]:
    """The mistakes in the VIP files, or else in a draft of one, and warnings about them."""
    local_kinds = {source.kind for source in config.sources if kind_of(source.kind).is_path}
    if not local_kinds and draft is None:
        return [], []
    from pyminuteman.cli.check_config.hosts import addresses_of_nodes  # noqa: PLC0415 - slow to import
    from pyminuteman.node.dry_run import rehearse, rehearse_draft  # noqa: PLC0415 - slow to import

    hosts = addresses_of_nodes(config)
    if draft is not None:
        return rehearse_draft(config, draft, hosts)
    return rehearse(config, local_kinds, hosts)
