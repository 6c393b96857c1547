#!/usr/bin/env bash
# Builds the programs for the upgrade test from a git revision, unless they are cached, and prints
# their directory. The default revision is the newest release.
#
#   usage: build-revision.sh TARGET [REVISION]
set -euo pipefail

target=$1
commit=$("$(dirname "$0")/release-commit.sh" "${2-}")

fail() {
    echo "$1" >&2
    exit 1
}

git log -1 --format='The old build is %h (%s).' "$commit" >&2

programs=$target/upgrade/$commit/programs
if [ ! -d "$programs" ]; then
    copy=$target/upgrade/$commit/source
    rm -rf "$copy"
    mkdir -p "$copy"
    git archive "$commit" | tar -xf - -C "$copy"

    # Cargo identifies a crate by its name, version and path within the workspace. Without versions
    # of their own, the copy's crates would be mistaken for those of the working tree.
    sed -i.orig "s/^\(version = \"[^\"]*\)\"/\1+$commit\"/" "$copy/Cargo.toml"
    crates=$(cargo tree --manifest-path "$copy/Cargo.toml" --workspace --depth 0 --edges normal)
    if grep -v -e "+$commit " -e '^$' <<<"$crates" >&2; then
        fail "These crates don't use the workspace's version, so they can't share the build directory."
    fi

    # Sharing the build directory reuses the compiled dependencies, and the separate target directory
    # protects the current binaries.
    CARGO_BUILD_BUILD_DIR=${CARGO_BUILD_BUILD_DIR:-$target} CARGO_INCREMENTAL=0 cargo build \
        --manifest-path "$copy/Cargo.toml" --target-dir "$copy/target" --workspace \
        --bin axon-server --bin axon-launcher --bin axon --example scaled_service

    built=$copy/target/debug
    [[ $("$built/axon-server" --version) == *"+$commit"* ]] || fail "$built was not built from $commit."
    cp -r "$copy/examples/python" "$built/examples"
    mv "$built" "$programs"
    rm -rf "$copy"
fi
echo "$programs"
