"""The daemon: startup, reloading, signals and logging around a node."""
