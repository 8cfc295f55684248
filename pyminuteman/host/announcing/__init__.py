"""The addresses and routes that lead a VIP's packets to IPVS.

``announcements`` puts them on the ``device``, and adds the ``client_routes``. ``places`` remembers where they have been.
"""
