"""A load balancer made of two parts, the membership and ``IPVSTable``: port 8080 of every live member is a backend of one VIP.

Run it as root on each host, with the host's own address and those of some other hosts:

    python examples/daemon_from_parts.py /etc/app/cluster.key 10.0.0.5 10.0.0.6 10.0.0.7

It does not prepare the host, so first run ``minuteman doctor --fix`` and ``ip address add 198.19.0.1/32 dev minuteman``. It has
no health checks either: it notices a dead host, but not a dead server on a live one. ``thin_daemon.py`` does both, with a whole
node.
"""

import sys

from pyminuteman import Destination, IPVSTable, Scope, Service
from pyminuteman.membership import Keyring, MemberStatus, load_key_file, open_membership

WEB = Service.tcp("198.19.0.1", 80, scheduler="rr")

key_file, address, *contacts = sys.argv[1:]
keyring = Keyring(load_key_file(key_file), cluster="example")

with (
    IPVSTable(scope=Scope.networks("198.19.0.1/32")) as table,
    open_membership(name=address, bind=address, contacts=contacts, keyring=keyring) as membership,
    membership.notifications() as notifications,
):
    changes = iter(notifications)
    while True:
        alive = [member for member in membership.members().values() if member.status is MemberStatus.ALIVE]
        hosts = {address, *(member.record.endpoint.address for member in alive)}
        table.converge({WEB: [Destination(host, 8080) for host in hosts]})
        next(changes)  # waits until something changes in the cluster
