"""Keys, sealed datagrams and replay windows of the membership.

- ``keys`` are kept in a ``keyring``, which a ``key_file`` stores.
- ``sealing`` encrypts with ``siv``, and ``replay`` refuses repeats. ``native_lane`` does both in C.
- ``cipher_check`` tests the ciphers at the start.
"""
