"""What operators have ordered, as the store holds it.

- ``overrides`` are the drains and weights, and ``drain_reports`` say which nodes still have connections.
- ``removals`` are those that must not be held back.
- ``forgotten`` has the members that are dead for good, and ``leftovers`` removes the shared values of those that are gone.
"""
