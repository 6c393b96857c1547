#!/usr/bin/env bash
# Builds the clients in this folder, except the Rust one, into DIRECTORY, and creates DIRECTORY/ready.
#
#   usage: build.sh DIRECTORY
set -euo pipefail

rm -f "$1/ready"
# Debian's Go is too old for etcd's client, so it is not installed here.
command -v go >/dev/null || { echo "etcd's Go client needs Go 1.26 or later: get it from https://go.dev" >&2; exit 1; }
# The sources of etcd 3.4 are for ../suite/run.sh.
scripts/need.sh curl jq openssl etcd=etcd-server etcdctl=etcd-client \
    /usr/share/gocode/src/go.etcd.io/etcd/clientv3=golang-etcd-server-dev

mkdir -p "$1"
directory=$(realpath "$1")
cd "$(dirname "$(realpath "$0")")"

cp -r etcdctl.sh node "$directory"
# npm writes this file last.
[ "$directory/node/node_modules/.package-lock.json" -nt node/package-lock.json ] ||
    npm ci --prefix "$directory/node" --silent --no-audit --no-fund
go build -C go -o "$directory/go/client"
touch "$directory/ready"
