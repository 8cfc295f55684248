"""The kernel's side of the second chance.

- ``filter`` installs the ``rules`` that report failing connections, and those for ``sampling``.
- ``listener`` receives their ``packets``. ``carriers`` sends the ``nudge`` that makes a client try again.
"""
