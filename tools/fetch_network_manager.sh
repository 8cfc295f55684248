#!/bin/sh
# Unpacks Debian's NetworkManager for `make test-long`, into $PMM_NETWORK_MANAGER or .cache/network-manager. It is not installed,
# because it would take over this machine's own devices. If it cannot be fetched, this says why and still succeeds, and the test
# that needs it is skipped.
set -eu

cd "$(dirname "$0")/.."
target=${PMM_NETWORK_MANAGER:-$PWD/.cache/network-manager}
say() { printf 'set-up: %s\n' "$*" >&2; }
give_up() {
    say "the test with a real NetworkManager will be skipped: $*"
    exit 0
}
version_in() { LD_LIBRARY_PATH=$(printf '%s:' "$1"/usr/lib/*-linux-*)$1/usr/lib "$1/usr/sbin/NetworkManager" --version; }

if version_in "$target" >/dev/null 2>&1; then
    say "NetworkManager is there"
    exit 0
fi
command -v apt-get >/dev/null || give_up "it comes from Debian's packages, and there is no apt-get"

say "fetching NetworkManager (into $target, nothing is installed)"
mkdir -p "$target"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fetch() {
    # A package that would only be upgraded has its present version in brackets after its name.
    libraries=$(LC_ALL=C apt-get "$@" --simulate --no-install-recommends install network-manager |
        sed -n 's/^Inst \(lib[^ ]*\) (.*/\1/p')
    # shellcheck disable=SC2086 # a list of names
    (cd "$work" && rm -f ./*.deb && timeout 180 apt-get "$@" download network-manager $libraries)
}
# What apt knows may be out of date. Lists of our own need no root, and leave this machine's as they are.
fetch_with_new_lists() {
    set -- -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache"
    mkdir -p "$work/lists/partial" "$work/cache/archives/partial" && timeout 180 apt-get "$@" update && fetch "$@"
}
{ fetch || fetch_with_new_lists; } >"$work/log" 2>&1 || {
    tail -n 20 "$work/log" >&2
    give_up "apt-get could not fetch it"
}
for package in "$work"/*.deb; do
    dpkg-deb -x "$package" "$target" || give_up "$package cannot be unpacked"
done
version=$(version_in "$target") || {
    rm -f "$target/usr/sbin/NetworkManager"
    give_up "it does not run on this machine"
}
say "fetched: NetworkManager $version"
