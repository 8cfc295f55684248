"""The old import path of :mod:`pyminuteman.controller.outcomes`, kept for compatibility."""

from pyminuteman.controller.outcomes import LATENCY_BOUNDS_SECONDS as LATENCY_BOUNDS_SECONDS
from pyminuteman.controller.outcomes import Latency as Latency
from pyminuteman.controller.outcomes import Outcome as Outcome
from pyminuteman.controller.outcomes import Outcomes as Outcomes
from pyminuteman.controller.outcomes import OutcomesReading as OutcomesReading
