"""A node's status: the snapshot that users are shown, how it is taken, and the index that finds things in it."""
