"""Load balancing with IPVS, live: real traffic, changes under load, and assertions. See docs/demo.md."""

import sys
from pathlib import Path

# Run as `python examples/demo`, or as `python -m examples.demo`: either way the package is called `demo`.
sys.path.insert(0, str(Path(__file__).resolve().parent.parent))
# The demo shares its cluster of daemons with the tests.
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from demo.launcher import main

if __name__ == "__main__":
    sys.exit(main())
