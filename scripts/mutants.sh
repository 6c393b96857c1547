#!/usr/bin/env bash
# Plants the bugs of axon-core/tests/sim/bugs.rs in a copy of the source, and lets the simulation find them.
#
#   usage: mutants.sh TARGET
set -euo pipefail

target=$1
copy=$target/mutants

# This test writes the edited files.
scripts/test.sh --test sim every_bug_can_be_planted
scripts/copy-source.sh "$copy"
cp -R "$target/tmp/planted/." "$copy/axon-core/src"

# The copy shares the dependencies of `make sim`. Cargo keeps the two builds of core apart only because
# their settings differ.
cargo test --profile sim --config profile.sim.package.axon-core.opt-level=1 --target-dir "$target" \
    --manifest-path "$copy/Cargo.toml" -p axon-core --test sim -- --ignored --nocapture mutants::
