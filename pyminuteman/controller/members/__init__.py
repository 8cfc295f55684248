"""What a node makes of the members: their display names, clones, wrong clocks, and its own isolation."""
