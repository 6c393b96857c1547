#!/usr/bin/env bash
# Runs the tests of Kubernetes's storage layer (k8s.io/apiserver/pkg/storage/etcd3) unchanged against
# SERVER. Builds them into DIRECTORY. Needs Go and Linux.
#
#   usage: run.sh SERVER DIRECTORY [TEST-REGEX]
set -euo pipefail

usage="usage: run.sh SERVER DIRECTORY [TEST-REGEX]"
SERVER=$(realpath -e "${1:?$usage}")
export SERVER
mkdir -p "${2:?$usage}"
directory=$(realpath "$2")
pattern=${3:-.}
suite=$(dirname "$(realpath "$0")")

go test -C "$suite" -c -vet=off -o "$directory/tests" k8s.io/apiserver/pkg/storage/etcd3
"$suite/../run-go-tests.sh" "$directory" "$pattern"
