"""Which of a VIP's backends take new connections. ``choice`` decides that, from the ``standing`` of each.

It allows for ``source_health`` and for the ``former_addresses`` of host names. ``places`` says where this host reaches a
backend, and ``host_names`` and ``containers`` which backends an operator means. ``client_addresses`` says which of them
see the outside clients of a floating address.
"""
