#!/usr/bin/env bash
# Runs etcd's own end-to-end tests (go.etcd.io/etcd/tests/v3/common) unchanged against SERVER, except
# those in skipped.txt. Their client is ETCDCTL. Builds them into DIRECTORY. Needs Go, curl and Linux.
#
#   usage: run.sh SERVER ETCDCTL DIRECTORY [TEST-REGEX]
#
# The tests use fixed ports from 20000 on, so they run one at a time.
set -euo pipefail

usage="usage: run.sh SERVER ETCDCTL DIRECTORY [TEST-REGEX]"
server=$(realpath -e "${1:?$usage}")
etcdctl=$(realpath -e "${2:?$usage}")
mkdir -p "${3:?$usage}"
directory=$(realpath "$3")
pattern=${4:-.}
suite=$(dirname "$(realpath "$0")")

go test -C "$suite" -c -vet=off -tags e2e -o "$directory/tests" go.etcd.io/etcd/tests/v3/common

# The tests expect the layout of etcd's repository: ../../bin and ../fixtures.
sources=$(go list -C "$suite" -m -f '{{.Dir}}' go.etcd.io/etcd/tests/v3)
mkdir -p "$directory/bin" "$directory/work/common"
ln -sf "$suite/etcd" "$directory/bin/etcd"
ln -sf "$etcdctl" "$directory/bin/etcdctl"
ln -sf "$server" "$directory/bin/axon-server"
install -D -m 600 -t "$directory/work/fixtures" "$sources"/fixtures/*
cd "$directory/work/common"

# Users need a cluster secret, and so does TLS without a certificate.
install -m 600 <(echo 5f1c8e0a7b3d49629e4a6c0d2b8f7135) "$directory/bin/secret"

"$suite/../run-go-tests.sh" "$directory" "$pattern" "$suite/skipped.txt"
