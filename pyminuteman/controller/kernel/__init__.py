"""Keeps the kernel's tables, and the host around them, equal to the desired state."""
