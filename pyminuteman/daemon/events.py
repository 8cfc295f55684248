"""The old import path of the event kinds in :mod:`pyminuteman.controller.event_log`, kept for compatibility."""

from pyminuteman.controller.event_log import KINDS as KINDS
from pyminuteman.controller.event_log import Event as Event
from pyminuteman.controller.event_log import EventLog as EventLog
