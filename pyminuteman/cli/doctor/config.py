"""The options of ``minuteman doctor``, from the daemon's configuration."""

import os
from collections.abc import Iterator, Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any, Final

from pyminuteman.addresses import HostPort
from pyminuteman.config.load import all_remarks, load_config
from pyminuteman.config.settings import Configuration
from pyminuteman.doctor.diagnosis import HostCheckOptions
from pyminuteman.doctor.reach import is_own
from pyminuteman.errors import ConfigurationError
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.setup import HostSettings

_WHY: Final = "the daemon and these checks use the configuration, and the daemon does not start if it is invalid"
_OPTIONS: Final = {"portmap_bypass": "bypass"}
"""Host settings whose command-line option has another name."""
_HOST_FIELDS: Final = frozenset(field.name for field in fields(HostSettings))
_CHECK_FIELDS: Final = frozenset(field.name for field in fields(HostCheckOptions)) - {"host"}
_ENGINES: Final = (Path("/var/run/docker.sock"), Path("/run/podman/podman.sock"))


def unless_missing(path: Path) -> Path | None:
    """The path if it exists, otherwise None."""
    return path if os.path.lexists(path) else None


def read(path: Path | None, overrides: dict[str, str]) -> Configuration | ConfigurationError | None:
    """The configuration or its error; None without a path or overrides."""
    if path is None and not overrides:
        return None
    try:
        return load_config(path, environment=os.environ, overrides=overrides)
    except ConfigurationError as error:
        return error


def options_of(config: Configuration) -> dict[str, Any]:
    """The doctor options that a configuration implies. Host set-up that is turned off is not checked."""
    host = {name: getattr(config.host.wanted, name) for name in _HOST_FIELDS}
    return {
        **{_OPTIONS.get(name, name): value for name, value in host.items()},
        "ipv6": config.ipvs.has_ipv6,
        "bind": config.node.bind if config.node.bind.port else None,
        "contacts": tuple(
            contact
            for contact in config.cluster.contacts
            if isinstance(contact, HostPort) or contact.port != config.node.bind.port or not is_own(contact)
        ),
        "cluster": config.cluster.name,
        "key_file": config.cluster.key_file,
        "insecure": config.cluster.key_file is None,
        "state_directory": config.node.state_directory,
        "api_socket": config.api.socket,
        "api_tcp": config.api.tcp,
        "dns_bind": config.names.dns_bind,
        "managed": config.ipvs.managed,
        "exported": config.host.export,
        "tcp_timeout_seconds": config.ipvs.tcp_timeout_seconds,
        "namespaces": config.namespaces.directory,
    }


def host_check_options(options: Mapping[str, Any]) -> HostCheckOptions:
    """Build the host checks' options from doctor's; missing ones keep their defaults."""
    host = {name: options[option] for name in _HOST_FIELDS if (option := _OPTIONS.get(name, name)) in options}
    settings = HostSettings(**host)
    return HostCheckOptions(host=settings, **{name: options[name] for name in _CHECK_FIELDS & options.keys()})


def check_configuration(path: Path | None, config: Configuration | ConfigurationError | None) -> Iterator[Finding]:
    """Findings on the configuration's validity, and its warnings."""
    identity = "config"
    match config:
        case None:
            what = "there is no configuration: the defaults are checked"
            yield Finding(identity, Severity.INFO, what, _WHY, "name it with --config")
        case ConfigurationError():
            what = f"the configuration is invalid, so the defaults are checked: {config}"
            yield Finding(identity, Severity.ERROR, what, _WHY, "see minuteman check-config")
        case Configuration():
            yield Finding(identity, Severity.OK, f"{path or 'the configuration from --set'} is valid", _WHY)
            for remark in all_remarks(config):
                yield Finding("config.remark", Severity.WARNING, str(remark), _WHY)


def suggest_sources(config: Configuration | ConfigurationError | None) -> Iterator[Finding]:
    """Suggest a source for a local container engine, if no source reads it."""
    sources = config.sources if isinstance(config, Configuration) else ()
    engine = next(filter(Path.is_socket, _ENGINES), None)
    if engine is None or any(source.kind == "docker" for source in sources):
        return
    docker, podman = _ENGINES
    if engine.resolve() == podman.resolve():  # the package podman-docker links Docker's socket to Podman's
        engine, place = podman, f"docker:unix:{podman}"
        access = 'Only root may open Podman\'s socket, so first follow the steps under "Podman" in docs/sources/docker.md'
    else:
        place = "docker:"
        access = f"Under systemd, the daemon also needs the drop-in docker.conf to open {docker}"
    yield Finding(
        "sources.docker",
        Severity.INFO,
        f"a container engine listens at {engine}, and no source reads it",
        "with a Docker source, a label on a container is enough to balance it on every host. However, anyone who may "
        "start containers can then claim VIPs",
        f'if you want that, add to the configuration: [[source]] with name = "docker" and place = "{place}". {access}',
    )
