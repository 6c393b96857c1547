#!/usr/bin/env bash
# Compares a running server with its description: starts a node, reads its /openapi.json and sends valid and invalid
# requests. A response that is not described is a failure.
#
#   usage: run.sh SERVER DIRECTORY     (the binary; the directory for the fuzzer's tools)
#
# AXON_TEST_SEED and FUZZ_EXAMPLES change the requests and their number. The fuzzer is Schemathesis, in a Python virtual
# environment in DIRECTORY. If Python or its venv is missing, apt installs it.
set -euo pipefail

server=$(realpath "$1")
mkdir -p "$2"
tools=$(realpath "$2")/schemathesis
here=$(dirname "$(realpath "$0")")
limit=${FUZZ_SECONDS_MAX:-900}

install_tools() {
    # Installs again if the requirements have changed or the last installation was interrupted.
    if cmp -s "$here/requirements.txt" "$tools/installed.txt"; then
        return
    fi
    if ! python3 -c 'import ensurepip, venv' 2>/dev/null; then
        echo 'fuzz: installing python3-venv'
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends python3 python3-venv
    fi
    rm -rf "$tools"
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
    cp "$here/requirements.txt" "$tools/installed.txt"
}

install_tools
scratch=$(mktemp -d)
node=
clean_up() {
    if [ -n "$node" ]; then
        kill "$node" 2>/dev/null || true
        wait "$node" 2>/dev/null || true
    fi
    rm -rf "$scratch"
}
trap clean_up EXIT

"$server" init --name fuzzed --data-dir "$scratch/data" >/dev/null
"$server" --name fuzzed --data-dir "$scratch/data" --listen 127.0.0.1:0 \
    --request-timeout 1s 2>"$scratch/log" &
node=$!
address=
for _ in $(seq 200); do
    address=$(sed -n 's/.* api=\([0-9.:]*\).*/\1/p' "$scratch/log" | head -n 1)
    [ -n "$address" ] && break
    sleep 0.1
done
if [ -z "$address" ]; then
    echo 'fuzz: the server does not log its address:' >&2
    cat "$scratch/log" >&2
    exit 1
fi

result=0
(
    cd "$scratch"
    timeout "$limit" "$tools/bin/schemathesis" --config-file "$here/schemathesis.toml" \
        run "http://$address/openapi.json" --wait-for-schema 20 \
        ${AXON_TEST_SEED:+--seed "$AXON_TEST_SEED"} ${FUZZ_EXAMPLES:+--max-examples "$FUZZ_EXAMPLES"}
) || result=$?
if [ "$result" -eq 124 ]; then
    echo "fuzz: not finished within $limit s" >&2
fi
# A crash is a failure, whatever the server answered before.
if ! kill -0 "$node" 2>/dev/null; then
    echo 'fuzz: the server has exited' >&2
    result=1
fi
if [ "$result" -ne 0 ]; then
    echo 'fuzz: log of the server:' >&2
    tail -n 50 "$scratch/log" >&2
fi
exit "$result"
