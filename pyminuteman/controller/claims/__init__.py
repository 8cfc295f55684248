"""Claims: from this node's sources to the store, and from the store to every node."""
