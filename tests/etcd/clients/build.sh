#!/usr/bin/env bash
# Builds the clients in this folder, and checks for the Debian packages that they need: root installs missing ones,
# anybody else gets their names and status 1. `etcd` is the real server, whose answers are compared with Axon's.
#
#   usage: build.sh DIRECTORY PROGRAM...     (etcd, etcdctl, node, go, rust)
set -euo pipefail

mkdir -p "$1"
directory=$(realpath "$1")
shift
cd "$(dirname "$(realpath "$0")")"

install() {
    if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
        echo "The tests of etcd's API need these Debian packages, or their equivalents: $*" >&2
        exit 1
    fi
    echo "Installing $*: etcd's API is tested with it."
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

for program in "$@"; do
    case $program in
    etcd)
        command -v etcd >/dev/null || install etcd-server
        ;;
    etcdctl)
        command -v etcdctl >/dev/null || install etcd-client
        cp etcdctl.sh "$directory"
        ;;
    node)
        cp -r node "$directory"
        # npm writes this file last.
        [ "$directory/node/node_modules/.package-lock.json" -nt node/package-lock.json ] ||
            npm ci --prefix "$directory/node" --silent --no-audit --no-fund
        ;;
    go)
        [ -d /usr/share/gocode/src/go.etcd.io/etcd/clientv3 ] || install golang-go golang-etcd-server-dev
        GOPATH=/usr/share/gocode GO111MODULE=off go build -o "$directory/go/client" ./go
        ;;
    rust)
        command -v protoc >/dev/null || install protobuf-compiler
        "${CARGO:-cargo}" build --manifest-path rust/Cargo.toml --target-dir "$directory/rust"
        cp "$directory/rust/debug/etcd-client-test" "$directory/rust/client"
        ;;
    esac
done
