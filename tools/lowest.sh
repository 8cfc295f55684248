#!/bin/sh
# Runs tox's environment `lowest`. With micromamba it takes conda-forge's Python, which lacks some calls of Linux.
# It works in a copy, because it builds the C modules in place, and those of the checkout must not come to depend on that Python.
set -eu
cd "$(dirname "$0")/.."
root=$PWD
python=$root/.venv/bin/python
if command -v micromamba >/dev/null; then
    python=$root/.cache/conda-python/bin/python
    [ -x "$python" ] || micromamba create --quiet --yes --prefix "$root/.cache/conda-python" --override-channels --channel conda-forge python=3.11
fi
echo "lowest: with $("$python" -VV)" >&2
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
chmod 755 "$copy" # some tests start programs as other users
tar -c --exclude=__pycache__ --exclude='*.so' --exclude='*.egg-info' --exclude=./build --exclude=./dist ./* | tar -x -C "$copy"
cd "$copy"
"$root/.venv/bin/python" -m tox -q -e lowest --override "testenv:lowest.base_python=$python" -- "$@"
