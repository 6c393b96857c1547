#!/usr/bin/env bash
# Copies the output of test runs, and ends it with a list of what failed and how to repeat it. The
# parts of `make test` run in parallel, so a failure may be hundreds of lines above the end.
#
#   usage: make TARGET... 2>&1 | test-summary.sh
set -euo pipefail

# Keeps reading after Ctrl-C, so that the failures up to then are listed.
trap '' INT

rust_test='---- ([^ ]+) stdout ----$'
crashed_program="process didn't exit successfully: \`([^ \`]+).*\` (\(signal: .*\))"
ui_test=' FAIL +(.*)$'
make_target='\*\*\* \[Makefile:[0-9]+: ([a-z-]+)\] Error'

failures=()
targets=()
while IFS= read -r line; do
    printf '%s\n' "$line"

    if [[ $line =~ $rust_test ]]; then
        failures+=("make check TEST=${BASH_REMATCH[1]}")
    elif [[ $line =~ $crashed_program ]]; then
        failures+=("${BASH_REMATCH[1]}    # ${BASH_REMATCH[2]}")
    elif [[ $line =~ $ui_test ]]; then
        failures+=("make ui-tests    # ${BASH_REMATCH[1]}")
    elif [[ $line =~ $make_target ]]; then
        targets+=("make ${BASH_REMATCH[1]}")
    fi
done

if ((${#failures[@]} > 0)); then
    printf '\nThese tests failed. Each line is the command that repeats one:\n'
    printf '  %s\n' "${failures[@]}" | sort -u
fi
if ((${#targets[@]} > 0)); then
    printf '\nThese parts failed:\n'
    printf '  %s\n' "${targets[@]}" | sort -u
fi
