#!/usr/bin/env bash
# Runs the built examples, each on a new data directory. Prints the output of one that fails.
#
#   usage: run-examples.sh TARGET
set -euo pipefail

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

for source in examples/*.rs examples/*/main.rs; do
    name=$(basename "${source%/main.rs}" .rs)
    case $name in
        # The shared code, and those that need a server or run until a signal.
        lib | client | dashboard | feature_flags | rolling_upgrade | scaled_service | served | shop) continue ;;
    esac

    if ! output=$(timeout 120 "$1/debug/examples/$name" "$scratch/$name" 2>&1); then
        printf 'example %s ... FAILED\n%s\n' "$name" "$output"
        exit 1
    fi
    echo "example $name ... ok"
done
