#!/usr/bin/env bash
# Operates three processes of examples/served.rs, each in a network namespace of its own, from a
# fourth one. Needs new network and mount namespaces: see `make embedded`.
#
#   usage: run.sh TARGET
set -euo pipefail

target=$1
PATH=$target/debug:$PATH
# shellcheck source=tests/embedded/common.sh
. tests/embedded/common.sh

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

echo '# A node of Axon joins the service.'
invitation=$(axon member invite --host orders-4 --json | jq -r .token)
AXON_JOIN_TOKEN=$invitation ip netns exec orders-4 \
    axon-server run --name orders-4 --data-dir orders-4 --listen orders-4:9000 --token-file token 2>orders-4.log &
eventually orders-4:9000 axon member ls
expect removed axon member remove orders-4 --yes

echo 'long enough' >password
expect '' axon role add root --allow admin,read,write,operator
expect '' axon user add root --roles root --password-file password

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

echo 'The service is operated like a node.'
