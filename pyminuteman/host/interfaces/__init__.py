"""This host's network interfaces, with their addresses and routes, as the kernel has them.

``links`` changes them and ``survey`` reads them, both with ``messages``. ``own_addresses``, ``source_address``, ``gateways``,
``routing`` and ``sockets`` each answer one question.
"""
