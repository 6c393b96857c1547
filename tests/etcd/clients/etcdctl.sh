#!/usr/bin/env bash
# Uses `etcdctl` while the leader of the cluster is killed.
#
# usage: etcdctl.sh ENDPOINT...
set -euo pipefail

export ETCDCTL_API=3 ETCDCTL_ENDPOINTS
ETCDCTL_ENDPOINTS=$(IFS=,; echo "$*")
scratch=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$scratch"' EXIT

# Repeats a command while the cluster changes its leader.
eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "not in time: $*" >&2; exit 1; }
        sleep 0.1
    done
}

# The holder of the lock runs until its file is removed; its lease lives 5 s without it.
touch "$scratch/held"
etcdctl lock --ttl 5 ctl/lock -- bash -c "touch '$scratch/locked'; while [ -e '$scratch/held' ]; do sleep 0.1; done" &
eventually test -e "$scratch/locked"
etcdctl lock ctl/lock touch "$scratch/next" &
next=$!
etcdctl watch --prefix ctl/log/ --rev 1 >"$scratch/changes" &

put() {
    etcdctl put "ctl/log/$1" "value $1" >/dev/null 2>&1
}
for number in $(seq 5); do put "$number"; done

echo 'kill the leader'
read -r _

for number in $(seq 6 10); do eventually put "$number"; done
sleep 6
[ ! -e "$scratch/next" ] || { echo 'the lock has two owners' >&2; exit 1; }

# A put whose answer was lost is repeated, so that a key may have several events.
has_changes() {
    [ "$(grep '^value' "$scratch/changes" | uniq)" = "$(seq -f 'value %g' 10)" ]
}
eventually has_changes
[ "$(etcdctl get --prefix ctl/log/ --keys-only | grep -c ctl)" = 10 ]

rm "$scratch/held"
wait "$next"
echo '10 changes'
