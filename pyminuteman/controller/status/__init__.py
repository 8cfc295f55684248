"""A node's status: the snapshot that users are shown, and how it is taken."""
