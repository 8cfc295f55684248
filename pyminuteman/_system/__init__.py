"""Private helpers that call the operating system: sockets, files, processes, capabilities and the clock."""
