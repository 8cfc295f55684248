"""Network namespaces: ``namespaces`` runs a function in one, and ``namespace_directory`` finds them."""
