# Sourced by the scripts that download parts of the guest kernel. It makes the directory $scratch, which is removed at the exit,
# and defines `fetch`: apt-get for Debian 13 alone, which neither reads nor changes this machine's package lists.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
mkdir -p "$scratch/lists/partial" "$scratch/cache/archives/partial"

use_packages() { # KIND: deb, or deb-src for source packages
    site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' 'Label: Debian' | head -n 1)
    echo "$1 [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${site:-http://deb.debian.org/debian} trixie main" >"$scratch/list"
    fetch update
}

fetch() {
    (cd "$scratch" && apt-get -qq -o Dir::Etc::SourceList="$scratch/list" -o Dir::Etc::SourceParts=/dev/null \
        -o Dir::State::Lists="$scratch/lists" -o Dir::State::Status=/dev/null -o Dir::Cache="$scratch/cache" \
        -o APT::Sandbox::User="$(id -nu)" "$@")
}
