"""An etcd for this directory."""

from tests.support.etcd import client, own_etcd, prefix, shared_etcd

__all__ = ["client", "own_etcd", "prefix", "shared_etcd"]
