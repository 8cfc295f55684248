"""VIPs from Docker or Podman containers (docs/sources/docker.md). Start at :mod:`~pyminuteman.sources.docker.source`."""
