"""Each module checks some properties of the kernels' tables, against what has really happened in the world."""
