#!/bin/sh
# Usage: tools/other_python.sh ENVIRONMENT VERSION [ARGUMENT...]
# Runs an environment of tox on that version of Python. With micromamba it takes conda-forge's, which lacks some calls of Linux.
# It works in a copy, because it builds the C modules in place, and those of the checkout must not come to depend on that Python.
set -eu
cd "$(dirname "$0")/.."
root=$PWD
environment=$1 version=$2
shift 2
if command -v micromamba >/dev/null; then
    python=$root/.cache/conda-python-$version/bin/python
    [ -x "$python" ] || micromamba create --quiet --yes --prefix "$root/.cache/conda-python-$version" --override-channels --channel conda-forge "python=$version"
elif ! python=$(command -v "python$version"); then
    python=$root/.venv/bin/python
    echo "$environment: neither micromamba nor python$version is installed, so this takes the Python of .venv" >&2
fi
echo "$environment: with $("$python" -VV)" >&2
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
chmod 755 "$copy" # some tests start programs as other users
tar -c --exclude=__pycache__ --exclude='*.so' --exclude='*.egg-info' --exclude=./build --exclude=./dist ./* | tar -x -C "$copy"
cd "$copy"
"$root/.venv/bin/python" -m tox -q -e "$environment" --override "testenv:$environment.base_python=$python" -- "$@"
