"""VIPs from Kubernetes Services (docs/sources/kubernetes.md). Start at :mod:`~pyminuteman.sources.kubernetes.source`."""
