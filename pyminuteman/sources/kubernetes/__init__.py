"""VIPs from Kubernetes Services (docs/sources/kubernetes.md). Start reading at :mod:`~pyminuteman.sources.kubernetes.source`."""
