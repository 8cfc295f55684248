"""The servers that sources and stores talk to: starters of the real ones, and doubles."""
