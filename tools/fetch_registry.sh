#!/bin/sh
# Fetches Consul from conda-forge for `make test-long`, because Debian no longer has it. It goes to $PMM_CONSUL, or .cache/consul.
# If it cannot be fetched, this says why and still succeeds, and the tests that need it are skipped.
set -eu

cd "$(dirname "$0")/.."
target=${PMM_CONSUL:-$PWD/.cache/consul}
say() { printf 'set-up: %s\n' "$*" >&2; }
give_up() {
    say "the tests with a real Consul will be skipped: $*"
    exit 0
}

if [ -x "$target/consul" ]; then
    say "Consul is there"
    exit 0
fi
conda=$(command -v micromamba || command -v mamba || command -v conda) ||
    give_up "put consul into $target, or install micromamba, which fetches it"

say "fetching Consul (into $target, nothing is installed)"
mkdir -p "$target"
work=$(mktemp -d "$target/fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT
# Packages would stay in the home directory.
CONDA_PKGS_DIRS=$work/packages timeout 180 "$conda" create -q -y --download-only -p "$work/none" --override-channels -c conda-forge \
    consul >"$work/log" 2>&1 || {
    tail -n 20 "$work/log" >&2
    give_up "$conda could not fetch it"
}
mv "$(find "$work/packages" -path "*/bin/consul")" "$target" || give_up "the package has no bin/consul"
say "fetched: $("$target/consul" version | head -n 1)"
