"""What operators have ordered, as the store holds it: drains, weights, removals and forgotten members."""
