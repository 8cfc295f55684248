#!/bin/sh
# Fetches Consul for the tests.
exec "$(dirname "$0")/fetch_registry.sh" consul
