"""VIPs from Docker or Podman containers (docs/sources/docker.md). Begin with ``source``.

- It reconnects by its ``options``. Each ``session`` follows the events, asks the ``engine``, and finds its ``hosts``.
- ``containers`` keeps what the engine says, ``labels`` reads what they ask for, and ``vips`` builds the VIPs.
- ``listening`` holds a container back until its server runs, and ``local_names`` follows the names in the engine's own DNS.
- ``outline``, ``own_ports`` and ``pid_file`` cover an engine that is silent, restarts or has been stopped.
"""
