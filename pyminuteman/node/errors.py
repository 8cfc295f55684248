"""The errors of a node inside a program. Pure."""

from pyminuteman.api.waiting import NotBalanced as NotBalanced
from pyminuteman.api.waiting import NotDrained as NotDrained
from pyminuteman.api.waiting import NotReady as NotReady
from pyminuteman.errors import MinutemanError
from pyminuteman.errors import NoSuchThing as NoSuchThing
from pyminuteman.errors import NotNow as NotNow


class AnotherNode(MinutemanError):
    """A daemon, or a node of this or another program, already programs IPVS in this network namespace. Nothing was changed.

    Beside a daemon, use :class:`~pyminuteman.api.client.DaemonClient` or
    :class:`~pyminuteman.api.async_client.AsyncDaemonClient`. They have the node's verbs for a deploy.
    """
