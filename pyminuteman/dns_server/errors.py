"""The DNS server's errors, which can be imported without dnspython."""

from pyminuteman.errors import ConfigurationError


class PortTaken(ConfigurationError):
    """Another program has the port."""
