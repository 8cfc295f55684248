"""Tries the files without which the daemon cannot start, with the daemon's own readers. It changes nothing.

A file that is missing or closed to this user is no mistake, since the configuration may be meant for another host or user.
"""

import os
import stat
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from pyminuteman.api.options import load_tokens, tls_context
from pyminuteman.config.checks import Remark
from pyminuteman.config.settings import Configuration, EtcdConfig
from pyminuteman.errors import ConfigurationError
from pyminuteman.extras import MissingExtra
from pyminuteman.membership.errors import KeyringError

_SOCKET_PATH_MAX: Final = 107
"""In bytes: sun_path of unix(7), without the terminating NUL."""


def start_mistakes(config: Configuration) -> Iterator[Remark]:
    """What would end the daemon at its start."""
    api, etcd, key_file = config.api, config.store.etcd, config.cluster.key_file
    if key_file is not None:
        yield from _try("cluster.key_file", partial(_load_keys, key_file, config.cluster.name), key_file)
    if api.token_file is not None:
        yield from _try("api.token_file", partial(load_tokens, api.token_file), api.token_file)
    yield from _try("api.cert", partial(tls_context, api), api.cert, api.key, api.client_ca)
    if config.store.engine == "etcd":
        yield from _try("store.etcd", partial(_load_certificates, etcd), etcd.ca, etcd.cert, etcd.key)
    yield from _about_directory("node.state_directory", config.node.state_directory)
    if api.socket is not None:
        yield from _about_socket(api.socket)


def start_warnings(config: Configuration) -> Iterator[Remark]:
    """What would leave the daemon without its API. It serves its VIPs all the same."""
    socket = config.api.socket
    if socket is None:
        return
    yield from _about_directory("api.socket", socket.parent)
    if len(bytes(socket)) > _SOCKET_PATH_MAX:
        yield Remark("api.socket", f"the path of a socket can have at most {_SOCKET_PATH_MAX} bytes")


def _try(key: str, read: Callable[[], object], *paths: Path | None) -> Iterator[Remark]:
    if not all(os.access(path, os.R_OK) for path in paths if path is not None):
        return
    try:
        read()
    except (ConfigurationError, KeyringError, MissingExtra) as error:
        yield Remark(key, str(error))


def _load_keys(path: Path, cluster: str) -> None:
    from pyminuteman.membership import Keyring, load_key_file  # noqa: PLC0415 - the membership is slow to import

    Keyring(load_key_file(path), cluster=cluster)


def _load_certificates(etcd: EtcdConfig) -> None:
    if not any(endpoint.lower().startswith("https:") for endpoint in etcd.endpoints):
        return  # the daemon does not read them either
    from pyminuteman.http_client import HttpOptions  # noqa: PLC0415 - slow to import, and few stores are in etcd

    HttpOptions(ca_file=etcd.ca, certificate_file=etcd.cert, key_file=etcd.key).ssl_context()


def _about_directory(key: str, directory: Path) -> Iterator[Remark]:
    for path in (directory, *directory.parents):
        if os.access(path, os.F_OK) and not path.is_dir():
            yield Remark(key, f"{path} is not a directory")


def _about_socket(path: Path) -> Iterator[Remark]:
    if os.path.lexists(path) and not stat.S_ISSOCK(path.lstat().st_mode):  # the daemon follows no link there
        yield Remark("api.socket", f"{path} exists and is not a socket")
