"""Health checks of local backends.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""
