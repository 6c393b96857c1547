#!/usr/bin/env bash
# Tests what `make dist` has built, and the rest of deploy/. `make deploy-test` runs it.
#
#   usage: run.sh TARGET
set -euo pipefail

target=$1

scripts/need.sh debootstrap systemd-nspawn=systemd-container buildah promtool=prometheus ip=iproute2 pgrep=procps busybox=busybox-static \
    curl jq openssl python3
scripts/need-conda.sh "$target/deploy" actionlint actionlint docker-compose kubernetes-{server,client,helm}
[ -d "$target/debian-root" ] ||
    debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,adduser,ca-certificates bookworm "$target/debian-root"
PATH=$PATH:$target/deploy/bin

# Raising the cluster version needs a server that supports the next one. Compatibility between two
# real builds is tested by `make upgrade-test`.
scripts/copy-source.sh "$target/newer/source"
(
    cd "$target/newer/source"
    sed -i 's/const CLUSTER_VERSION: u16 =/& 1 +/' axon-core/src/machine/metadata.rs
    cargo build -p axon-server --no-default-features --features commands --target-dir ..
)

actionlint
promtool test rules tests/deploy/alerts.yaml
tests/deploy/package.sh "$target" "$target/newer/debug/axon-server"
tests/deploy/image.sh "$target"
for test in pods creation rollouts service compose; do
    "tests/deploy/$test.sh" "$target" "$target/image.tar"
done
