"""The kernel's side of the second chance: rules that report failing connections, and the socket that they report to."""
