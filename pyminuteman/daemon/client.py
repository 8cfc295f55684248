"""The old import path of :mod:`pyminuteman.api.client`, kept for compatibility."""

from pyminuteman.api.client import DEFAULT_SOCKET as DEFAULT_SOCKET
from pyminuteman.api.client import DaemonClient as DaemonClient
