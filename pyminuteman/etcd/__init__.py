"""An etcd v3 client over the JSON gRPC gateway: requests, watches and prefix mirrors.

Start with :mod:`pyminuteman.etcd.client` and :mod:`pyminuteman.etcd.mirror`. Needs httpx2, from the extra ``etcd``.

Programs may import what ``docs/reference/library.md`` names; other modules may change between releases.
"""
