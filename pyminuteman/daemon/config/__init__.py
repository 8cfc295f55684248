"""The daemon's configuration: settings, loading and validation."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyminuteman.lazy import lazy_exports

if TYPE_CHECKING:
    from pyminuteman.daemon.config.load import load_config as load_config
    from pyminuteman.daemon.config.settings import DaemonConfig as DaemonConfig
else:
    __getattr__, __dir__, __all__ = lazy_exports(__name__, {"load": "load_config", "settings": "DaemonConfig"})
