"""Test doubles and real kernels, for our tests and yours. Production code never imports this.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""
