"""The old import path of :mod:`pyminuteman.api.options`, kept for compatibility."""

from pyminuteman.api.options import ApiOptions as ApiOptions
from pyminuteman.api.options import load_tokens as load_tokens
