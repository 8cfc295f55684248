"""A node's configuration: settings, loading and validation."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyminuteman._util.lazy import lazy_exports

if TYPE_CHECKING:
    from pyminuteman.config.load import load_config as load_config
    from pyminuteman.config.settings import Configuration as Configuration
else:
    __getattr__, __dir__, __all__ = lazy_exports(__name__, {"load": "load_config", "settings": "Configuration"})
