#!/bin/sh
# Runs kernel tests on this machine's own kernel, which needs root. pytest contains them: see tests/support/containment.py.
# Usage: tools/host_kernel.sh --prepare    succeeds if there is no guest kernel, and this machine's can be used
#        tools/host_kernel.sh COMMAND...   runs pytest as root, so that it writes nothing into the clone
set -eu
cd "$(dirname "$0")/.."
PATH=$PATH:/usr/sbin:/sbin

say() { printf 'tests: %s\n' "$*" >&2; }
give_up() {
    say "the kernel tests cannot run: $*"
    exit 1
}

if [ "$(id -u)" = 0 ]; then
    sudo=""
elif [ -t 0 ]; then
    sudo="sudo"
else
    sudo="sudo -n" # nobody could type a password
fi

if [ "$1" = --prepare ]; then
    ! .venv/bin/python -c 'from pyminuteman.testing.kernel_guest import available; exit(available() is not None)' || exit 1
    [ -e /proc/net/ip_vs ] || modprobe --dry-run ip_vs 2>/dev/null ||
        give_up "there is no guest kernel, and this machine's has no IPVS. Use a host or a virtual machine with its distribution's kernel"
    if [ -n "$sudo" ]; then
        command -v sudo >/dev/null || give_up "only root may use this kernel's IPVS, and there is no sudo. Run make test as root"
        say "there is no guest kernel, so the kernel tests run on this machine's, through sudo and in namespaces of their own"
        $sudo true || give_up "sudo did not give us root. Run make test on a terminal, where sudo can ask for your password, or as root"
    fi
    # This also loads ip_vs, which the tests themselves may not do.
    exec $sudo .venv/bin/python -B -c 'from pyminuteman.testing.network_namespace import why_no_host_ipvs as why; exit(why())'
fi

# The tests have a /run of their own, which goes with them.
exec $sudo env CI="${CI:-}" PYTHONDONTWRITEBYTECODE=1 HYPOTHESIS_STORAGE_DIRECTORY=/run/tests/hypothesis "$@" -p no:cacheprovider
