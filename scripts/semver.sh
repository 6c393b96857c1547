#!/usr/bin/env bash
# Checks that the API of axon-core with FEATURES is compatible with a git revision, as far as their
# versions require. The default revision is the newest release.
# Then plants a breaking change in a copy, to show that the check can fail.
#
#   usage: semver.sh DIRECTORY FEATURES [REVISION]
set -euo pipefail

directory=$1
features=$2
revision=$("$(dirname "$0")/release-commit.sh" "${3-}")

# A debug build takes a fraction of the time, and is fast enough for one crate.
PATH=$PATH:$directory/bin
command -v cargo-semver-checks >/dev/null || cargo install --locked --debug --root "$directory" cargo-semver-checks

# Writes the API of the source tree in the current directory to the file $1. All trees share their
# compiled dependencies.
describe() {
    cargo clean --quiet --target-dir "$directory/build" -p axon-core
    RUSTC_BOOTSTRAP=1 cargo rustdoc --target-dir "$directory/build" -p axon-core --lib --features "$features" -- \
        -Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow
    mv "$directory/build/doc/axon_core.json" "$1"
}

copy=$directory/source
rm -rf "$copy"
mkdir -p "$copy"
git archive "$revision" | tar -xf - -C "$copy"

(cd "$copy" && describe "$directory/old.json")
describe "$directory/new.json"
cargo semver-checks --baseline-rustdoc "$directory/old.json" --current-rustdoc "$directory/new.json"

sed -i.orig 's/pub async fn revision_at(/async fn revision_at(/' "$copy/axon-core/src/store/basics.rs"
(cd "$copy" && describe "$directory/broken.json")
report=$(cargo semver-checks --baseline-rustdoc "$directory/old.json" --current-rustdoc "$directory/broken.json" 2>&1) || true

if ! grep -q 'Store::revision_at' <<<"$report"; then
    printf 'The planted break was not found.\n%s\n' "$report" >&2
    exit 1
fi
echo 'The planted break was found.'
