#!/usr/bin/env bash
# Runs the tests of the Go program DIRECTORY/tests that match TEST-REGEX, one at a time, and keeps
# the output of each in DIRECTORY/logs. A run that skips every test is a failure.
#
#   usage: run-go-tests.sh DIRECTORY TEST-REGEX [SKIPPED]
#
# Each line of the file SKIPPED begins with a test, or with TEST/SUBTEST, that is not run. A test
# with a skipped subtest counts as partly skipped, not as passed.
set -euo pipefail

usage="usage: run-go-tests.sh DIRECTORY TEST-REGEX [SKIPPED]"
directory=${1:?$usage}
pattern=${2:?$usage}
listed=$(awk '/^[^#]/ { print $1 }' "${3:-/dev/null}")

all=$("$directory/tests" -test.list .)
for name in $listed; do
    grep -qxF "${name%%/*}" <<<"$all" || { echo "$3 lists $name, which does not exist" >&2; exit 1; }
done

# Go matches each level of a name by itself, so A/b becomes ^A$/^b$.
skip=$(sed -E 's#[^/]+#^&$#g' <<<"$listed" | paste -s -d '|')

# A test that panics or times out leaves its data directories behind, so they all go in here.
TMPDIR=$(mktemp -d)
trap 'rm -rf "$TMPDIR"' EXIT
export TMPDIR

rm -rf "$directory/logs"
mkdir "$directory/logs"

passed=0 partly_skipped=0 skipped=0 failed=0
for test in $("$directory/tests" -test.list "$pattern" | grep ^Test); do
    log=$directory/logs/$test.log

    # Each test has its own process: after a leaked goroutine, etcd's remaining tests skip themselves.
    if grep -qxF "$test" <<<"$listed"; then
        skipped=$((skipped + 1))
    elif ! "$directory/tests" -test.v -test.timeout 10m -test.run "^$test\$" -test.skip "$skip" >"$log" 2>&1; then
        failed=$((failed + 1))
        echo "--- FAIL: $test; repeat it with ARGS=$test. Its output is in $log"
        grep --text -E -m 5 '^\s+(--- FAIL|Error):|^panic: ' "$log" | cut -c -300 || true
    elif grep -q "^$test/" <<<"$listed" || grep -q -e "--- SKIP: $test/" "$log"; then
        # Go reports such a test as passed, and doesn't log the subtests that -test.skip excludes.
        partly_skipped=$((partly_skipped + 1))
        echo "--- PARTLY SKIPPED: $test"
    elif grep --text -e "^--- PASS: $test " "$log"; then
        passed=$((passed + 1))
    else
        skipped=$((skipped + 1))
        echo "--- SKIP: $test skips itself"
    fi
done

echo "$passed passed, $failed failed, $partly_skipped partly skipped, $skipped skipped"
[ "$failed" -eq 0 ] && [ $((passed + partly_skipped)) -gt 0 ]
