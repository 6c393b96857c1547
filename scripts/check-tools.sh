#!/usr/bin/env bash
# Checks for the programs that build Axon. Prints one line for each that is missing or too old.
set -uo pipefail
cd "$(dirname "$0")/.." || exit

status=0

fail() {
    echo "Axon needs $1" >&2
    status=1
}

# usage: check_version NAME PROGRAM MINIMUM ADVICE
check_version() {
    local name=$1 program=$2 minimum=$3 advice=$4 found
    found=$("$program" --version 2>/dev/null | grep -Eo '[0-9]+(\.[0-9]+)+' | head -n 1)

    if [ -z "$found" ]; then
        fail "$name $minimum or later, but cannot run $program: $advice"
    elif ! printf '%s\n' "$minimum" "$found" | sort -CV; then
        fail "$name $minimum or later, but found $found: $advice"
    fi
}

rust_min=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
check_version Rust cargo "$rust_min" 'install or update it with https://rustup.rs'

# The dashboard's tools support the LTS releases from these versions on.
case $(node --version 2>/dev/null) in
    v21.* | v22.*) node_min=22.13 ;;
    v23.*) node_min=24 ;;
    *) node_min=20.19 ;;
esac
check_version Node node "$node_min" 'get it from https://nodejs.org'

# Some distributions package npm separately.
if command -v node >/dev/null && ! command -v npm >/dev/null; then
    fail 'npm, but cannot find it: install the package npm'
fi

program='#include <stdatomic.h>
#include <stdio.h>
int main(void) { return 0; }'
output=$(mktemp)
if ! ${CC:-cc} -std=c11 -x c -o "$output" - <<<"$program" 2>/dev/null; then
    fail "a C11 compiler, but ${CC:-cc} cannot build a program: install gcc or clang (Debian: build-essential)"
fi
rm -f "$output"

exit $status
