"""Real agents of Nomad, and a double of its registry."""
