"""Which backends work: checks, probes, and what other nodes report."""
