#!/usr/bin/env bash
# Runs each part of `make test-deep`, even if an earlier part has failed, and prints a summary.
#
#   usage: test-deep.sh "PART..." MAKE_COMMAND...
set -euo pipefail

parts=$1
shift

export AXON_TEST_SEED=${AXON_TEST_SEED:-$((RANDOM * 32768 + RANDOM))}

# Ctrl-C stops the whole run, and not just the current part.
is_interrupted=false
trap 'is_interrupted=true' INT

summary=()
failed=""
for part in $parts; do
    printf '\n==> make %s AXON_TEST_SEED=%s\n' "$part" "$AXON_TEST_SEED"
    SECONDS=0
    result=ok
    if ! "$@" "$part"; then
        result=FAILED
        failed+=" $part"
    fi
    summary+=("$(printf '%-20s %-6s %3d min %2d s' "$part" "$result" $((SECONDS / 60)) $((SECONDS % 60)))")

    if $is_interrupted; then
        break
    fi
done

printf '\nResults with AXON_TEST_SEED=%s (times include builds):\n' "$AXON_TEST_SEED"
printf '  %s\n' "${summary[@]}"

if $is_interrupted; then
    echo 'The run was interrupted.'
    exit 130
fi
if [ -n "$failed" ]; then
    echo "To repeat the failed parts: make test-deep PARTS=\"${failed# }\" AXON_TEST_SEED=$AXON_TEST_SEED"
    exit 1
fi
