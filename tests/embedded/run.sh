#!/usr/bin/env bash
# Operates three processes of examples/served.rs, each in a network namespace of its own, from a
# fourth one. Needs new network and mount namespaces: see `make embedded`.
#
#   usage: run.sh TARGET
set -euo pipefail

target=$1
findings=$PWD/docs/findings.md
PATH=$target/debug:$PATH
scratch=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$scratch"' EXIT
cd "$scratch"
export AXON_CONTEXTS_FILE=$scratch/contexts.json NO_COLOR=1

# Runs a command, and checks that it succeeds and prints TEXT.
#   usage: expect TEXT COMMAND...
expect() {
    local text=$1 printed
    shift
    echo "$*" | tee -a ran
    if ! printed=$(timeout 120 "$@" 2>&1 </dev/null) || [[ $printed != *"$text"* ]]; then
        printf 'FAILED: expected "%s", but got:\n%s\n' "$text" "$printed"
        tail -n 20 ./*.log
        exit 1
    fi
}

# Repeats a command until it prints TEXT.
eventually() {
    for _ in $(seq 300); do
        [[ $("${@:2}" 2>&1) != *"$1"* ]] || break
        sleep 0.2
    done
    expect "$@"
}

# The machines orders-1 to orders-4 on one bridge.
mount -t tmpfs none /run
ip link set lo up
ip link add bridge type bridge
ip address add 10.77.0.254/24 dev bridge
ip link set bridge up
echo '127.0.0.1 localhost' >hosts
for number in 1 2 3 4; do
    host=orders-$number
    ip netns add "$host"
    ip link add "$host" type veth peer name eth0 netns "$host"
    ip link set "$host" master bridge up
    ip -n "$host" address add "10.77.0.$number/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
    echo "10.77.0.$number $host" >>hosts
done
mount --bind hosts /etc/hosts

umask 077
openssl rand -hex 32 >secret
openssl rand -hex 32 >token
members=orders-1:9001,orders-2:9001,orders-3:9001
declare -A pids

serve() {
    AXON_TOKEN=$(cat token) ip netns exec "$1" "$target/debug/examples/served" "$1" "$1" secret $members \
        >>"$1.log" 2>&1 &
    pids[$1]=$!
}

for host in orders-1 orders-2 orders-3; do serve $host; done
expect '' axon-server create-cluster --members $members --secret-file secret
axon-server ca --secret-file secret >ca.pem
eventually '3 of 3 voters up' axon -e https://orders-1:9000 --ca ca.pem --token-file token status
expect '' axon context add orders https://orders-1:9000 --ca ca.pem --token-file token
expect '' axon context use orders

echo '# Every member answers at the address that its peers know.'
if axon status 2>&1 | grep -E 'no response|no API'; then exit 1; fi
for host in orders-1 orders-2 orders-3; do
    expect " $host " axon events -n 1000
    expect '<html' curl -sf --cacert ca.pem "https://$host:9000/ui/"
    expect 'axon_ready 1' curl -sf --cacert ca.pem -H "authorization: Bearer $(cat token)" "https://$host:9000/metrics"
done

echo '# The remedies of the findings. A migration needs an empty cluster, so it comes first.'
etcd --data-dir etcd 2>etcd.log &
eventually OK etcdctl put old value
axon migrate copy --etcd 127.0.0.1:2379 >copy.log 2>&1 &
eventually value axon get old --local
expect '' axon migrate status --etcd 127.0.0.1:2379
expect '' axon migrate switch --etcd 127.0.0.1:2379 --yes

expect '' axon put shop/a 1
expect '' axon doctor
expect '' axon backup save all.backup
expect '' axon backup save --local local.backup
expect '' axon config set archive-expected false
expect '' axon config set voters 3
expect voters axon config get
expect shop/ axon du
expect '1 key' axon du shop/
expect orders-3:9000 axon member ls
expect '' axon quota set shop/ --bytes 1GiB
expect shop/ axon quota ls
expect '' axon upgrade status
expect '' axon upgrade finish

expect AXON_JOIN_TOKEN axon member invite
invitation=$(axon member invite --host orders-4 --json | jq -r .token)
AXON_JOIN_TOKEN=$invitation ip netns exec orders-4 \
    axon-server run --name orders-4 --data-dir orders-4 --listen orders-4:9000 --token-file token 2>orders-4.log &
eventually orders-4:9000 axon member ls
expect removed axon member remove orders-4 --yes

echo 'long enough' >password
expect '' axon role add root --allow admin,read,write,operator
expect '' axon user add root --roles root --password-file password
expect '' axon token add deploy --user root
expect deploy axon token ls --user '*'
expect '' axon token set deploy --user root
expect '' axon token rm deploy --user root --yes

echo "# etcd's clients."
etcdctl=(etcdctl --endpoints https://orders-2:9000 --cacert ca.pem --user 'root:long enough')
expect OK "${etcdctl[@]}" put from etcdctl
expect etcdctl axon get from
expect https://orders-3:9000 "${etcdctl[@]}" member list
expect '[https://orders-1:9000 https://orders-2:9000 https://orders-3:9000]' \
    "$target/etcd-clients/go/sync" https://orders-1:9000 ca.pem root 'long enough'

echo '# The commands outlive the process that the context began with.'
kill "${pids[orders-1]}"
wait "${pids[orders-1]}"
expect '' axon put after 1
eventually down axon status

# Every remedy is the start of a command above.
grep -o '`axon [^`]*`' "$findings" | tr -d "\`'" | sed 's/ PREFIX//' | sort -u | while read -r remedy; do
    grep -qF -- "$remedy" ran || { echo "FAILED: this remedy was not run: $remedy"; exit 1; }
done
echo 'All remedies have run.'
