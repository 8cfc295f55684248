"""VIPs from the labels of Mesos tasks (``source``) and of Marathon apps (``marathon``), which share a ``base``.

- ``servers`` finds the leader, and ``recordio`` reads its stream.
- ``state``, ``marathon_state`` and ``status`` parse its answers into ``tasks``, and ``vips`` builds on those.
- ``roster``, ``recovery`` and ``outage`` decide what stays while answers are missing. ``readiness`` is a wait for programs.
"""

from typing import TYPE_CHECKING

from pyminuteman._util.lazy import lazy_exports

if TYPE_CHECKING:
    from pyminuteman.sources.mesos.source import MesosMode as MesosMode
    from pyminuteman.sources.mesos.source import MesosOptions as MesosOptions
    from pyminuteman.sources.mesos.source import MesosSource as MesosSource
    from pyminuteman.sources.mesos.source import from_spec as from_spec
else:
    __getattr__, __dir__, __all__ = lazy_exports(__name__, {"source": "MesosMode MesosOptions MesosSource from_spec"})
