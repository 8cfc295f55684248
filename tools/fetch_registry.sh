#!/bin/sh
# Fetches Consul or Nomad from conda-forge for the tests, because Debian no longer has them. Usage: tools/fetch_registry.sh consul|nomad
# It goes to $PMM_CONSUL or $PMM_NOMAD, or else into .cache. If it cannot be fetched, this says why and still succeeds, and the tests
# that need it are skipped.
set -eu

cd "$(dirname "$0")/.."
name=${1:-}
say() { printf 'set-up: %s\n' "$*" >&2; }
give_up() {
    say "the tests with a real $name will be skipped: $*"
    exit 0
}
case $name in
consul) target=${PMM_CONSUL:-$PWD/.cache/consul} ;;
nomad) target=${PMM_NOMAD:-$PWD/.cache/nomad} ;;
*) say "usage: $0 consul|nomad" && exit 2 ;;
esac

if [ -x "$target/$name" ]; then
    say "$name is there"
    exit 0
fi
conda=$(command -v micromamba || command -v mamba || command -v conda) ||
    give_up "put $name into $target, or install micromamba, which fetches it"

say "fetching $name (into $target, nothing is installed)"
mkdir -p "$target"
work=$(mktemp -d "$target/fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT
# Packages would stay in the home directory.
CONDA_PKGS_DIRS=$work/packages timeout 180 "$conda" create -q -y --download-only -p "$work/none" --override-channels -c conda-forge \
    "$name" >"$work/log" 2>&1 || {
    tail -n 20 "$work/log" >&2
    give_up "$conda could not fetch it"
}
mv "$(find "$work/packages" -path "*/bin/$name")" "$target" || give_up "the package has no bin/$name"
say "fetched: $(CHECKPOINT_DISABLE=1 "$target/$name" version | head -n 1)"
