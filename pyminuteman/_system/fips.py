"""Refuses a Python in FIPS mode. Red Hat's then takes BLAKE2 from OpenSSL, without the arguments that our formats need."""

import hashlib

from pyminuteman.errors import ConfigurationError

_REASON = (
    "this Python lacks the hash BLAKE2, as it does in FIPS mode, and the cluster's protocol and the state files need it. "
    "Use a host without FIPS mode. Only IPVSTable and 'minuteman ipvs' work here"
)


def require_blake2() -> None:
    """Raise ConfigurationError if the hash cannot be used."""
    try:
        hashlib.blake2b(digest_size=8)
    except TypeError, ValueError:
        raise ConfigurationError(None, "", _REASON) from None
