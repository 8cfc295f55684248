"""Input for the sources, as their servers write it."""
