"""A real Mesos cluster, and a double of one. ``tests/README.md`` says which parts are real."""
