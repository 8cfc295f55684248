"""Real daemons in network namespaces, for the tests, the demo and the benchmarks."""

from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]
"""These modules are not installed, so ``python -m`` finds them only if it starts here."""
