"""VIPs from the labels of Mesos tasks and Marathon apps."""

from typing import TYPE_CHECKING

from pyminuteman._util.lazy import lazy_exports

if TYPE_CHECKING:
    from pyminuteman.sources.mesos.source import MesosMode as MesosMode
    from pyminuteman.sources.mesos.source import MesosOptions as MesosOptions
    from pyminuteman.sources.mesos.source import MesosSource as MesosSource
    from pyminuteman.sources.mesos.source import from_spec as from_spec
else:
    __getattr__, __dir__, __all__ = lazy_exports(__name__, {"source": "MesosMode MesosOptions MesosSource from_spec"})
