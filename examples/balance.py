"""The example of README.md as a file. Run it as root where the kernel has IPVS."""

from pyminuteman import VIP, Backend, open_node

web = VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080), Backend("10.0.0.6", 8080)])
with open_node() as node:  # sets the host up; watches the backends until the block ends
    node.set_vips([web])  # returns when connections work, and raises if something is refused
    print(node.status().summary.text)
