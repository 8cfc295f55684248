#!/bin/sh
# Gives nftables to the guest kernel in .cache/uml. Debian builds that kernel without the address families of nftables. They are all
# in modules, so we keep Debian's kernel, and build those modules again from its source. All checkouts of a user share the result.
# Usage: tools/guest_nftables.sh [--if-built]. With that option it builds nothing, and succeeds if there are no modules yet.
set -eu
cd "$(dirname "$0")/.."
guest=$PWD/.cache/uml
PATH=$PATH:/usr/sbin:/sbin

switches="NF_TABLES_INET NF_TABLES_IPV4 NF_TABLES_IPV6 NF_TABLES_ARP NF_TABLES_NETDEV"
new_modules="NFT_NAT NFT_FIB_IPV4 NFT_FIB_IPV6 NFT_FIB_INET"
# The new modules, and those whose code depends on the switches.
files="net/ipv4/netfilter/nft_fib_ipv4.ko net/ipv4/netfilter/nft_reject_ipv4.ko
    net/ipv6/netfilter/nft_fib_ipv6.ko net/ipv6/netfilter/nft_reject_ipv6.ko
    $(printf 'net/netfilter/%s.ko ' nf_nat nf_tables nft_chain_nat nft_fib nft_fib_inet nft_masq nft_nat nft_redir \
        nft_reject_inet nft_socket nft_tproxy)"

die() {
    printf 'set-up: the guest kernel has no nftables: %s\n' "$*" >&2
    exit 1
}

compile() {
    cd "$scratch/linux-$release" && "$guest/linux.uml" --showconfig >.config || return 1
    scripts/config $(printf ' --enable %s' $switches DEBUG_INFO_NONE) $(printf ' --module %s' $new_modules) \
        --disable DEBUG_INFO_DWARF_TOOLCHAIN_DEFAULT || return 1
    # The kernel itself is not built, so modpost must tolerate unknown symbols (Documentation/kbuild/kbuild.rst).
    for targets in olddefconfig modules_prepare "$files"; do
        MAKEFLAGS='' make -s -j"$(nproc)" ARCH=um KBUILD_MODPOST_WARN=1 $targets || return 1
    done
}

build() {
    printf 'set-up: building nftables for the guest kernel (150 MB to fetch, and two minutes; once, into %s)\n' "$built" >&2
    if ! { use_packages deb-src && fetch source --only-source "linux=$version"; } >"$scratch/log" 2>&1; then
        tail -n 5 "$scratch/log" >&2
        die "the source of Linux $version could not be fetched. If Debian has replaced it, remove .cache/uml and try again."
    fi
    if ! (compile) >"$scratch/log" 2>&1; then
        tail -n 20 "$scratch/log" >&2
        die "the modules could not be compiled"
    fi
    mkdir -p "$built.new"
    (cd "$scratch/linux-$release" && cp --parents $files "$built.new")
    mv "$built.new" "$built"
}

if [ ! -e "$guest/linux.uml" ]; then
    [ "${1:-}" != --if-built ] || exit 0
    die "the guest kernel of Debian 13 is not in .cache/uml, and only Debian for x86-64 can fetch it"
fi
version=$(cat "$guest/source-version")
release=$(ls "$guest/modules")
recipe=$(echo $switches $new_modules $files | cksum | cut -d ' ' -f 1)
built=${XDG_CACHE_HOME:-$HOME/.cache}/pyminuteman/guest-nftables/$version-$recipe

[ "$(cat "$guest/nftables" 2>/dev/null)" != "$recipe" ] || exit 0
[ -d "$built" ] || [ "${1:-}" != --if-built ] || exit 0
. tools/guest_suite.sh
if [ ! -d "$built" ]; then
    mkdir -p "$(dirname "$built")"
    exec 9>"$built.lock"
    flock --wait 1800 9 || die "another checkout has been building the modules for half an hour"
    [ -d "$built" ] || build
fi
cp -r "$built/net" "$guest/modules/$release/kernel"
mkdir "$scratch/lib"
ln -s "$guest/modules" "$scratch/lib/modules"
depmod --basedir "$scratch" "$release"
echo "$recipe" >"$guest/nftables"
