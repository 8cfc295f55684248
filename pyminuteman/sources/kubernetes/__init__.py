"""VIPs from Kubernetes Services (docs/sources/kubernetes.md). Begin with ``source``.

It finds its server through ``access``, and follows the ``objects`` by ``watching``. ``service_vips`` builds the VIPs.
"""
