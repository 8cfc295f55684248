"""A VIP with a few backends, and its rows in a node's kernel."""

from pyminuteman import VIP, Backend, open_node
from tests.support.patience import PATIENT_NODE

ONE, TWO, THREE = (Backend(f"10.0.0.{number}", 8080) for number in (5, 6, 7))
WEB = VIP.tcp("198.18.0.1", 80, [ONE, TWO])
BOTH = {"198.18.0.1:80": {"10.0.0.5": 1, "10.0.0.6": 1}}


def rows(kernel):
    snapshot = kernel.read()
    return {
        f"{service.key.address}:{service.key.port}": {row.address: row.weight for row in snapshot.destinations(service.key)}
        for service in snapshot
    }


def member(name, kernel, *contacts, settings=None, **more):
    settings = PATIENT_NODE | (settings or {})
    endpoints = [node.endpoint for node in contacts]
    return open_node(name=name, bind="127.0.0.1:0", contacts=endpoints, kernel=kernel, settings=settings, **more)
