"""Carries out the manual's pages as a reader would."""
