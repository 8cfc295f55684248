"""The old import path of :mod:`pyminuteman.api.client_errors`, kept for compatibility."""

from pyminuteman.api.client_errors import DaemonError as DaemonError
from pyminuteman.api.client_errors import DaemonForbidden as DaemonForbidden
from pyminuteman.api.client_errors import DaemonRefused as DaemonRefused
from pyminuteman.api.client_errors import DaemonUnreachable as DaemonUnreachable
