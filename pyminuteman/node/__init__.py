"""A whole node inside a program."""
