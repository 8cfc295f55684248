"""How a table reads, compares and applies. ``converger`` takes those steps.

``desired`` packs what is wanted, and ``read_back`` marks what came from a drain. ``cache`` spares work that was done before.
"""
