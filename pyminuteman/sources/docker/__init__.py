"""VIPs from Docker or Podman containers (docs/sources/docker.md). Start reading at :mod:`~pyminuteman.sources.docker.source`."""
