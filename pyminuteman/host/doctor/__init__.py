"""The checks of ``minuteman doctor`` that belong to no step of set-up. ``diagnosis`` runs them with those of the steps."""
