"""How ``converge`` reads and compares.

``desired`` packs what is wanted, and ``read_back`` marks what came from a drain. ``cache`` spares work that was done before.
"""
