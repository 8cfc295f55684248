"""Test doubles and real kernels, for our tests and yours. Production code never imports this.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""

from typing import TYPE_CHECKING

from pyminuteman._util.lazy import lazy_exports

if TYPE_CHECKING:
    from pyminuteman.testing.fake_kernel import FakeKernel as FakeKernel
else:
    __getattr__, __dir__, __all__ = lazy_exports(__name__, {"fake_kernel": "FakeKernel"})
