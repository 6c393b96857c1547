#!/usr/bin/env bash
# Builds the Rust client in this folder into DIRECTORY. It takes much longer than the others.
#
#   usage: build-rust.sh DIRECTORY [ARGUMENTS_OF_CARGO...]
set -euo pipefail

scripts/need.sh protoc=protobuf-compiler /usr/include/google/protobuf/descriptor.proto=libprotobuf-dev
cargo build --manifest-path tests/etcd/clients/rust/Cargo.toml --target-dir "$1/rust" "${@:2}"
