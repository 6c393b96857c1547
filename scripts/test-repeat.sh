#!/usr/bin/env bash
# Looks for flaky tests: repeats the tests of `make test` in random order, with a varying number of
# threads, while one core is kept busy.
#
# Every twentieth round, starting with the first, runs all tests, including the expensive ones. The
# other rounds run only the Rust tests that have passed in less than a second. The output of a failed
# round is kept in DIRECTORY.
#
#   usage: test-repeat.sh DIRECTORY ROUNDS [NAME_FILTER...]
set -euo pipefail

directory=$1
rounds=$2
shift 2

FULL_ROUND_EVERY=20
threads_max=$(($(getconf _NPROCESSORS_ONLN) + 6))
first_seed=${AXON_TEST_SEED:-$((RANDOM * 32768 + RANDOM))}

# The test harness accepts its unstable options only if this variable is set. Cargo itself must not
# see the variable, or it would rebuild the dependencies.
runner='target."cfg(all())".runner = "env RUSTC_BOOTSTRAP=1"'

mkdir -p "$directory"
quick_tests=$directory/quick-tests
: >"$quick_tests"

while :; do :; done &
trap 'kill $!' EXIT

# Runs the Rust tests that the arguments select.
rust_tests() {
    scripts/test.sh --config "$runner" --tests -- -Z unstable-options --report-time \
        --shuffle-seed "$seed" --test-threads "$threads" "$@"
}

full_round() {
    local status=0
    rust_tests "$@" || status=$?
    if (($# == 0)); then
        RUST_TEST_THREADS=$threads scripts/test-ignored.sh expensive || status=$?
        npm --prefix ui-svelte run test:unit -- --reporter dot --sequence.shuffle --sequence.seed "$seed" || status=$?
    fi
    return $status
}

quick_round() {
    # shellcheck disable=SC2046 # one word for each name
    rust_tests --exact $(sort -u "$quick_tests")
}

failed=0
for ((round = 0; round < rounds; round++)); do
    seed=$((first_seed + round))
    threads=$((2 + seed % (threads_max - 1)))
    log=$directory/$seed.log

    SECONDS=0
    status=0
    if ((round % FULL_ROUND_EVERY == 0)); then
        full_round "$@" &>"$log" || status=$?
        sed -En 's/^test ([^ ]+)( - should panic)? \.\.\. ok <0\..*/\1/p' "$log" >>"$quick_tests"
    elif [ -s "$quick_tests" ]; then
        quick_round &>"$log" || status=$?
    else
        continue
    fi

    passed=$(grep -c '^test .* \.\.\. ok' "$log" || true)
    echo "Round $((round + 1)) of $rounds (seed $seed, $threads threads): $passed Rust tests passed in $SECONDS s."

    if ((status == 0)); then
        rm "$log"
    else
        failed=$((failed + 1))
        echo "The round failed. Its output is in $log."
        grep -E "^---- .* stdout ----$| FAIL |didn't exit successfully" "$log" || true
    fi
done

echo "$failed of $rounds rounds failed."
((failed == 0))
