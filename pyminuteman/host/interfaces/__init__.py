"""This host's network interfaces, with their addresses and routes, as the kernel has them."""
