"""Reduces a list of containers to what changes only with an event. Pure."""

from pyminuteman.sources.lenient_json import rows, table, text


def outline_of(answer: object) -> dict[str, object]:
    """The state, health, ports and addresses of each container in an answer of ``/containers/json``."""
    outline: dict[str, object] = {}
    for row in rows(answer):
        remark = text(row.get("Status")).partition("(")[2].partition(")")[0]  # as in "Up 5 minutes (healthy)"
        ports = sorted(map(str, rows(row.get("Ports"))))  # their order varies
        networks = table(table(row.get("NetworkSettings")).get("Networks"))
        addresses = {name: table(network).get("IPAddress") for name, network in networks.items()}
        outline[text(row.get("Id"))] = row.get("State"), remark, ports, addresses
    return outline
