#!/usr/bin/env bash
# Runs etcd's own client tests (clientv3/integration, from Debian's golang-etcd-server-dev) unchanged against SERVER, except
# those in skipped.txt. Builds them into DIRECTORY, and keeps the output of each in DIRECTORY/logs. Needs Go and Linux.
#
#   usage: run.sh SERVER DIRECTORY [TEST-REGEX]
#
# JOBS is the number of tests that run at a time (default 3: they mostly wait).
set -euo pipefail

usage="usage: run.sh SERVER DIRECTORY [TEST-REGEX]"
SERVER=$(realpath -e "${1:?$usage}")
mkdir -p "${2:?$usage}"
directory=$(realpath "$2")
pattern=${3:-.}
suite=$(dirname "$(realpath "$0")")
gocode=/usr/share/gocode

# The first entry of GOPATH wins, so the tests import our harness instead of etcd's.
mkdir -p "$directory/gopath/src/go.etcd.io/etcd"
ln -sfn "$suite/integration" "$directory/gopath/src/go.etcd.io/etcd/integration"
export GOPATH=$directory/gopath:$gocode GO111MODULE=off
go test -vet=all -timeout 30s go.etcd.io/etcd/integration
go test -c -vet=off -o "$directory/tests" go.etcd.io/etcd/clientv3/integration

# A test that panics or times out leaves its data directories behind, so they all go in here.
TMPDIR=$(mktemp -d)
trap 'rm -rf "$TMPDIR"' EXIT
export SERVER TMPDIR
# The tests create sockets in the working directory, and read certificates from ../../integration.
mkdir -p "$TMPDIR/clientv3/integration"
ln -s "$gocode/src/go.etcd.io/etcd/integration" "$TMPDIR/integration"
cd "$TMPDIR/clientv3/integration"

listed=$(awk '/^[^#]/ { print $1 }' "$suite/skipped.txt" | sort)
unknown=$(comm -23 <(echo "$listed") <("$directory/tests" -test.list . | sort))
if [ -n "$unknown" ]; then
    echo "skipped.txt lists tests that do not exist: ${unknown//$'\n'/ }" >&2
    exit 1
fi
selected=$("$directory/tests" -test.list "$pattern" | sort)
mapfile -t tests < <(comm -23 <(echo "$selected") <(echo "$listed") | grep .)

# Each test has its own process, so that a panic or a leaked goroutine fails no other test.
rm -rf "$directory/logs"
mkdir "$directory/logs"
# shellcheck disable=SC2016
printf '%s\n' "${tests[@]}" | xargs -r -n 1 -P "${JOBS:-3}" sh -c \
    '"$0/tests" -test.v -test.timeout 3m -test.run "^$1\$" >"$0/logs/$1.log" 2>&1 || touch "$0/logs/$1.failed"' "$directory"

passed=0 partly_skipped=0 failed=0
skipped=$(comm -12 <(echo "$selected") <(echo "$listed") | wc -w)
for test in "${tests[@]}"; do
    log=$directory/logs/$test.log
    if [ -e "$directory/logs/$test.failed" ]; then
        failed=$((failed + 1))
        echo "FAILED: $suite/run.sh $SERVER $directory '^$test\$'    # $log"
        grep -E -m 5 '^ +\w+\.go:[0-9]+: |^panic: ' "$log" | cut -c -300 || true
    elif grep -q -e "--- SKIP: $test/" "$log"; then
        # Go reports a test as passed even if its subtests skip themselves.
        partly_skipped=$((partly_skipped + 1))
    elif grep -q -e "--- PASS: $test " "$log"; then
        passed=$((passed + 1))
    else
        # A few tests skip themselves.
        skipped=$((skipped + 1))
    fi
done
echo "etcd's client tests: $passed passed, $partly_skipped partly skipped, $skipped skipped, $failed failed"
[ "$failed" -eq 0 ] && [ $((passed + partly_skipped)) -gt 0 ]
