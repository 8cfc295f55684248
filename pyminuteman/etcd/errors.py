"""Errors of the etcd client. Pure."""

from pyminuteman.errors import MinutemanError


class EtcdError(MinutemanError):
    """Base class of etcd errors.

    Attributes:
        endpoint: The member concerned; empty if there is none, or the message already names it.
    """

    endpoint = ""

    def __str__(self) -> str:
        reason = super().__str__()
        return reason if not self.endpoint or self.endpoint in reason else f"{self.endpoint}: {reason}"


class EtcdUnavailable(EtcdError):
    """No endpoint answered in time, or the cluster has no leader. A write may have been applied, or may still be."""


class EtcdRefused(EtcdError):
    """The request was rejected (no permission, too large, database full); retrying will not help. Nothing was changed.

    Attributes:
        code: The status code of gRPC, such as 7 for PERMISSION_DENIED.
    """

    def __init__(self, reason: str, code: int) -> None:
        super().__init__(reason)
        self.code = code


class LeaseGone(EtcdRefused):
    """The lease has expired or was revoked, and all keys under it are gone."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, 5)


class EtcdCompacted(EtcdError):
    """The requested revision was compacted: read the current state instead. Nothing was changed.

    Attributes:
        revision: The oldest revision still kept; 0 if etcd did not report it.
    """

    def __init__(self, reason: str, revision: int = 0) -> None:
        super().__init__(reason)
        self.revision = revision


class EtcdAnswerInvalid(EtcdError):
    """The response is malformed: the server is broken, or is not etcd v3."""


class GatewayUnusable(EtcdAnswerInvalid):
    """This member's JSON gateway is off, or refuses our certificate. Nothing was changed, and another may work."""


class EtcdTooLarge(EtcdError):
    """The prefix exceeds the key or byte limit; nothing was loaded."""
