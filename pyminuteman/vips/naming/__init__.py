"""Named VIPs: ``names`` makes their DNS names and hashes, and ``allocation`` derives their addresses from those."""
