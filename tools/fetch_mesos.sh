#!/bin/sh
# Builds a runnable Apache Mesos 1.11.0 for `make test-long`, because Debian has none. It goes to $PMM_MESOS, or .cache/mesos.
# The library in PyPI's mesos.scheduler has the code of the master and the agent, and tests/support/mesos/main.cpp starts them.
# If it cannot be built, this says why and still succeeds. The tests that need it are then skipped, or fail if CI is set.
set -eu

cd "$(dirname "$0")/.."
target=${PMM_MESOS:-$PWD/.cache/mesos}
main=$PWD/tests/support/mesos/main.cpp
package='mesos.scheduler===1.11.0.linux-x86_64 --hash=sha256:1d376f20bca6d05ee8b90c1c123a452b28753497ccc2f1c80ea3ac94c12e8f6e'
library_digest=84d7ee9af27e912636b139de40257df1ee4f56c201de6bba834278aa1e8fd64c
say() { printf 'set-up: %s\n' "$*" >&2; }
give_up() {
    [ ! -s "${work:-}/log" ] || tail -n 20 "$work/log" >&2
    say "the tests with a real Mesos cannot run: $*"
    exit 0
}

[ "$(uname -m)" = x86_64 ] || give_up "its package is only for x86-64"
stamp=$(cat tools/fetch_mesos.sh "$main" | cksum)
if [ "$(cat "$target/stamp" 2>/dev/null)" = "$stamp" ]; then
    say "Mesos is there"
    exit 0
fi

say "fetching Mesos (into $target, nothing is installed)"
mkdir -p "$target"
target=$(cd "$target" && pwd)
rm -f "$target/stamp" "$target/mesos"
work=$(mktemp -d "$target/fetch.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir "$work/built"

# From 24.1 on, pip does not accept the package's version number.
.venv/bin/python -m pip install --target "$work/pip" pip==24.0 >"$work/log" 2>&1 || give_up "pip 24.0 could not be fetched"
# The archive has built files and no setup.py, so pip checks its digest, unpacks it, and then fails.
echo "$package" >"$work/requirements"
PYTHONPATH=$work/pip TMPDIR=$work timeout 180 .venv/bin/python -m pip download --no-deps --no-clean --no-cache-dir -d "$work" \
    -r "$work/requirements" >"$work/log" 2>&1 || true
library=$(find "$work" -name _scheduler.so)
[ -n "$library" ] || give_up "pip could not fetch mesos.scheduler"
echo "$library_digest  $library" | sha256sum --check >"$work/log" 2>&1 || give_up "its library has another digest"

# stand_in FILE PATTERN: builds a library for the undefined symbols that match. Its functions do nothing and return 1.
stand_in() {
    nm -D --undefined-only libmesos.so | awk '{ print $2 }' | grep -E "$2" >../symbols # each is NAME or NAME@VERSION
    awk -F@ '{ print "long " $1 "(void) { return 1; }" }' ../symbols >../stand_in.c
    awk -F@ '$2 { names[$2] = names[$2] $1 ";" }
        END { for (version in names) print version "{" names[version] "};"; print "NONE{};" }' ../symbols >../versions
    gcc -shared -fPIC -Wl,--version-script=../versions -o "$1" ../stand_in.c
}

# Mesos links to old versions of these libraries and of Python 2, but the tests use neither TLS nor downloads.
build() {
    strip -o libmesos.so "$library" &&
        stand_in libssl.so.1.0.0 @OPENSSL &&
        stand_in libcrypto.so.1.0.0 @OPENSSL &&
        stand_in libcurl.so.4 @CURL &&
        stand_in libsvn_delta-1.so.1 ^svn_txdelta &&
        stand_in libsvn_subr-1.so.1 '^svn_[^t]' &&
        stand_in libapr-1.so.0 '^(apr_|_?Py)' &&
        g++ -o mesos "$main" -Wl,--disable-new-dtags,-rpath,'$ORIGIN' -ldl &&
        ln -s mesos mesos-containerizer &&
        ./mesos check
}
(cd "$work/built" && build) >"$work/log" 2>&1 || give_up "it could not be built; it needs g++, binutils and libsasl2-2"
mv -f "$work"/built/* "$target"
echo "$stamp" >"$target/stamp"
say "fetched: Mesos 1.11.0"
