"""Finds where connections to a VIP are lost: by trying them, or from firewall rules alone.

- ``tracing`` tries them. ``forecast`` and ``outside`` only imagine them.
- ``attempts`` makes the connections, and ``capture`` sees their packets at each ``station``. ``places`` finds those namespaces.
- ``kernel`` reads a host's state. ``nft_listing`` and ``iptables_save`` give its ``rules``, which a packet passes in ``legs``.
- ``verdicts`` says where a connection was lost, and ``advice`` how to let it pass.
"""
