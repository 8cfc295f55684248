#!/bin/sh
# Fetches Nomad for the tests.
exec "$(dirname "$0")/fetch_registry.sh" nomad
