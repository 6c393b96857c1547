#!/usr/bin/env bash
# Builds the clients in this folder, except the Rust one, into DIRECTORY, and creates DIRECTORY/ready.
#
#   usage: build.sh DIRECTORY
set -euo pipefail

rm -f "$1/ready"
scripts/need.sh curl jq openssl etcd=etcd-server etcdctl=etcd-client go=golang-go \
    /usr/share/gocode/src/go.etcd.io/etcd/clientv3=golang-etcd-server-dev

mkdir -p "$1"
directory=$(realpath "$1")
cd "$(dirname "$(realpath "$0")")"

cp -r etcdctl.sh node "$directory"
# npm writes this file last.
[ "$directory/node/node_modules/.package-lock.json" -nt node/package-lock.json ] ||
    npm ci --prefix "$directory/node" --silent --no-audit --no-fund
GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$directory/go/client" ./go
touch "$directory/ready"
