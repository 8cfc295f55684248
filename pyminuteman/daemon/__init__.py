"""The daemon: configuration, startup, reloading, signals and logging around a node."""
