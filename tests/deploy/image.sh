#!/usr/bin/env bash
# Builds deploy/Dockerfile as TARGET/image.tar, without a registry: its base is TARGET/debian-root.
#
#   usage: image.sh TARGET
set -euo pipefail

storage=$(mktemp -d -p "$1")
trap 'rm -rf --one-file-system "$storage"' EXIT
buildah() { command buildah --storage-driver vfs --root "$storage/images" --runroot "$storage/run" "$@"; }

base=$(buildah from scratch)
buildah copy --quiet "$base" "$1/debian-root" /
buildah commit --quiet "$base" base
buildah build --isolation chroot --pull-never --build-arg BASE=base -f deploy/Dockerfile -t axon "$1/release/dist"
rm -f "$1/image.tar"
buildah push --quiet axon "docker-archive:$1/image.tar"
