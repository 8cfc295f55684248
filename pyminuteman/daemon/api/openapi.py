"""The old import path of :mod:`pyminuteman.api.openapi`, kept for compatibility."""

from pyminuteman.api.openapi import document as document
