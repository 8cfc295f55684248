"""Finds where connections to a VIP are lost: by trying them (``tracing``), or from the firewall's rules alone (``forecast``)."""
