"""Private helpers that know nothing of load balancing: text, encodings, imports and work with event loops."""
