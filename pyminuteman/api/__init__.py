"""The daemon's HTTP API (JSON, event stream, metrics, web page) and its clients.

Needs the extra ``daemon``; :mod:`~pyminuteman.api.async_client` the extra ``client``, and :mod:`~pyminuteman.api.client`
nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyminuteman._util.lazy import lazy_exports

if TYPE_CHECKING:
    from pyminuteman.api.application import Api as Api
    from pyminuteman.api.application import open_api as open_api
    from pyminuteman.api.options import ApiOptions as ApiOptions
else:
    __getattr__, __dir__, __all__ = lazy_exports(
        __name__,
        {
            "application": "Api open_api",
            "options": "ApiOptions",
        },
    )
