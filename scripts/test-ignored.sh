#!/usr/bin/env bash
# Runs the Rust tests that are marked `#[ignore = "REASON..."]`. Cargo cannot select tests by their reason.
#
#   usage: test-ignored.sh REASON
set -euo pipefail
cd "$(dirname "$0")/.."

# The line after the attribute has the name. `make sim` and `make mutants` run the slow tests of the simulation.
excluded=$([ "$1" != slow ] || echo sim)
names=$(grep -rhF -A1 --include '*.rs' --exclude-dir "$excluded" "#[ignore = \"$1" axon-*/src axon-*/tests benches examples tests |
    sed -En 's/^ *(async )?(fn )?([a-z0-9_]+)[(,].*/\3/p') || { echo "No test is marked \"$1\"." >&2; exit 1; }

# shellcheck disable=SC2086 # one word for each name
scripts/test.sh --tests -- --ignored $names
