"""How the verbs of ``minuteman ipvs`` and ``vips`` read a table from a file, write it as text, and apply it to the kernel."""
