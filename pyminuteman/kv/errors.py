"""Store errors."""

from pyminuteman.errors import MinutemanError


class StoreError(MinutemanError):
    """Base class of store errors."""


class InvalidKeyError(StoreError, ValueError):
    """The key is empty, too long or unprintable. Nothing was changed."""


class InvalidOperationError(StoreError, ValueError):
    """The operation does not apply to this kind of value, or a number is out of range. Nothing was changed."""


class StoreLimitError(StoreError, ValueError):
    """The write would exceed a limit. Nothing was changed."""


class ValueTooLarge(StoreLimitError):
    """One value is above its limit. Nothing was changed."""


class TooManyKeys(StoreLimitError):
    """The write would exceed a limit on keys. Nothing was changed; delete some first."""


class StoreClosed(StoreError):
    """The store's block has ended, or this node has left. Nothing was changed."""


class StoreUnavailable(StoreError):
    """The engine is unreachable or timed out. The change may or may not have been made: read the value, then retry."""


class StoreDatabaseError(StoreError):
    """The database is from a newer release, is not a store's database, or has a disk error. It was not changed."""


class Refusal(Exception):
    """Internal. Another member's data was not taken, and the text says why. A later comparison offers it again."""


class RemoteStoreError(StoreError):
    """A peer sent an invalid message. It was counted and dropped; nothing else changed."""
