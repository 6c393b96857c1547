#!/usr/bin/env bash
# Runs the Rust tests that the arguments select. Unlike `cargo test`, it fails if none has run.
#
#   usage: test.sh ARGUMENTS_OF_CARGO_TEST...
set -euo pipefail

# The tests of one program share its file descriptors, and some open hundreds of connections.
ulimit -Sn hard 2>/dev/null || true

# A test that is killed, or whose server outlives it, leaves files behind. Some run as another user.
TMPDIR=$(mktemp -d)
trap 'rm -rf "$TMPDIR"' EXIT
chmod 1777 "$TMPDIR"
export TMPDIR

# As in the Makefile.
DASHBOARD_PAGES=$(cd "$(dirname "$0")/.." && pwd)/ui-svelte/build
export DASHBOARD_PAGES

# Leaves out the programs in which no test is selected.
report() {
    local line has_run=false
    while IFS= read -r line; do
        case $line in
            '' | ' '*' Running '* | 'running 0 tests' | 'test result: ok. 0 passed'*) continue ;;
            'test result:'*) has_run=true ;;
        esac
        printf '%s\n' "$line"
    done

    if ! $has_run; then
        echo 'No test has run.'
        return 1
    fi
}

# Without jemalloc, as in the Makefile.
cargo test --no-default-features --no-fail-fast "$@" 2>&1 | report
