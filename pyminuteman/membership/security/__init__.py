"""Keys, sealed datagrams and replay windows of the membership.

- ``keys`` are kept in a ``keyring``, which a ``key_file`` stores.
- ``sealing`` encrypts with a ``cipher``, and ``replay`` refuses repeats. ``native_lane`` does both in C.
- ``siv`` calls the one cipher, which is in C, and ``cipher_check`` tests it at the start.
"""
