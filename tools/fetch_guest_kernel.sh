#!/bin/sh
# Unpacks the guest kernel of Debian 13 into .cache/uml, with the C library that it needs. Nothing is installed. The guest of Debian 12 takes
# four times as long to start a process, and those after Debian 13 have no usable packet filter.
set -eu
cd "$(dirname "$0")/.."
into=$PWD/.cache/uml

# The kernel calls the host through this library, which skips its waits on request, and makes its processes cheaper.
build_library() {
    cc -O2 -shared -fPIC -Wl,-z,now -o "$into/host_calls.new" $sources
    mv "$into/host_calls.new" "$into/host_calls.so" # a guest may be running with the old one
}
sources="$(printf 'tests/support/guest/%s.c ' clock faults forks registers)"

if [ -e "$into/linux.uml" ] && [ -e "$into/host_calls.so" ]; then
    [ -z "$(find tests/support/guest -newer "$into/host_calls.so")" ] || build_library
    exit 0
fi
[ "$(uname -m)" = x86_64 ] && command -v apt-get >/dev/null && command -v linux.uml >/dev/null || exit 0

printf 'set-up: fetching the guest kernel of Debian 13 (30 MB; into .cache, nothing is installed)\n' >&2
. tools/guest_suite.sh
fetch_all() {
    [ -x .venv/bin/patchelf ] || .venv/bin/python -m pip install --disable-pip-version-check -q patchelf || return 1
    use_packages deb && fetch download user-mode-linux libc6
}
if ! fetch_all >"$scratch/log" 2>&1; then
    tail -n 5 "$scratch/log" >&2
    printf 'set-up: it could not be fetched, so the guest kernel of this distribution is used\n' >&2
    exit 0
fi
for package in "$scratch"/*.deb; do dpkg-deb -x "$package" "$scratch/unpacked"; done
rm -rf "$into"
mkdir -p "$into"
# tools/guest_nftables.sh builds modules from the same source.
dpkg-deb --field "$scratch"/user-mode-linux_*.deb Built-Using | sed 's/.*linux (= \([^)]*\)).*/\1/' >"$into/source-version"
cp -r "$scratch/unpacked/usr/lib/uml/modules" "$into"
cp "$scratch"/unpacked/usr/lib/x86_64-linux-gnu/libc.so.6 "$scratch"/unpacked/usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2 "$into"
build_library
.venv/bin/patchelf --add-needed host_calls.so "$scratch/unpacked/usr/bin/linux.uml"
.venv/bin/patchelf --set-interpreter "$into/ld-linux-x86-64.so.2" --set-rpath "$into" \
    --output "$into/linux.new" "$scratch/unpacked/usr/bin/linux.uml"
"$into/linux.new" --version >/dev/null
mv "$into/linux.new" "$into/linux.uml" # the last thing, by which it is known to be whole
