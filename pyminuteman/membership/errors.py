"""Membership errors. Pure."""

from pyminuteman.errors import ConfigurationError, MinutemanError


class MembershipError(MinutemanError):
    """Base class of membership errors."""


class HostNotReady(MembershipError, ConfigurationError):
    """The host lacks a route, address, free port or writable disk that the configuration needs. Retrying may help."""


class LocalProtocolError(MembershipError, ValueError):
    """The call violates the protocol (the payload is too large, the node has left). Nothing was sent."""


class RemoteProtocolError(MembershipError):
    """A peer sent an invalid message. It was counted and dropped; nothing else changed."""


class NoContactAnswered(MembershipError):
    """None of the contacts answered in the time given. The node runs on alone and keeps asking, unless you stop it."""


class KeyringError(MembershipError, ValueError):
    """A key or rotation step was rejected (malformed, unknown, still in use). The keyring is unchanged."""


class InsecureError(MembershipError, ValueError):
    """Other hosts can reach the address, but there is no key. Set a key, or pass ``insecure=True``."""
