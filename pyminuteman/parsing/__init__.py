"""Parses TOML and JSON data into typed values, with errors that name file, line and key."""
