"""Lets the tasks and threads of a node share one double of the kernel."""

import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from pyminuteman.ipvs import TableBackend
from pyminuteman.ipvs.tcp_metrics import TCPMetric


class SharedKernel:
    """Passes calls on to a backend, one at a time. Closing it leaves the backend open, for the test that owns it."""

    def __init__(self, backend: TableBackend) -> None:
        self._backend = backend
        self._lock = threading.Lock()

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._backend, name)

        def locked(*arguments: Any, **keywords: Any) -> Any:
            with self._lock:
                result = method(*arguments, **keywords)
                return list(result) if isinstance(result, Iterator) else result

        return locked

    def tcp_metrics(self) -> Mapping[str, TCPMetric]:
        """A table has none."""
        return {}

    def close(self) -> None:
        pass
