"""The old import path of :mod:`pyminuteman.api`, kept for compatibility."""
