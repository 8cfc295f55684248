"""This host's network interfaces, with their addresses and routes, as the kernel has them.

``links`` changes them and ``survey`` reads them, both with ``messages``. ``own_addresses``, ``source_address``, ``gateways``,
``route_map`` and ``sockets`` each answer one question. ``routing`` decodes for ``route_map``. ``deletions`` notices when our
routes go.
"""
