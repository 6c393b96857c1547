#!/usr/bin/env bash
# Tests Axon from Python and TypeScript: generates clients from /openapi.json, and runs the programs in examples/.
#
#   usage: run.sh SERVER DIRECTORY [TEST...]     (the binary; the directory for the tools and a copy of the examples)
set -euo pipefail

server=$(realpath "$1")
mkdir -p "$2"
directory=$(realpath "$2")
shift 2
cd "$(dirname "$(realpath "$0")")/../.."

# Each installation is repeated if its list has changed, or if it was interrupted.
if ! cmp -s tests/clients/requirements.txt "$directory/venv/installed.txt"; then
    python3 -c 'import ensurepip, venv' 2>/dev/null || scripts/need.sh python3 /usr/share/doc/python3-venv=python3-venv
    python3 -m venv --clear "$directory/venv"
    "$directory/venv/bin/pip" install --quiet --disable-pip-version-check -r tests/clients/requirements.txt
    cp tests/clients/requirements.txt "$directory/venv/installed.txt"
fi

mkdir -p "$directory"/{python,typescript}
rm -f "$directory"/python/*.py "$directory"/typescript/*.ts
cp examples/python/*.py tests/clients/programs/*.py "$directory/python"
cp examples/typescript/{*.ts,*.json,.npmrc} tests/clients/programs/*.ts "$directory/typescript"

if ! cmp -s examples/typescript/package-lock.json "$directory/typescript/node_modules/installed.json"; then
    npm ci --prefix "$directory/typescript" --silent
    cp examples/typescript/package-lock.json "$directory/typescript/node_modules/installed.json"
fi

export AXON_SERVER_BIN=$server EXAMPLES=$directory PATH="$directory/venv/bin:$PATH"
python3 -B tests/clients/test_clients.py --verbose "$@"
