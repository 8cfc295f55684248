"""The old import path of :mod:`pyminuteman.controller.connection_watch`, kept for compatibility."""

from pyminuteman.controller.connection_watch import ConnectionReader as ConnectionReader
from pyminuteman.controller.connection_watch import ConnectionWatch as ConnectionWatch
from pyminuteman.controller.connection_watch import WatchStatus as WatchStatus
