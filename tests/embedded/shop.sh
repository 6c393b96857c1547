#!/usr/bin/env bash
# Operates three processes of examples/shop.rs with no other program of Axon, and runs every remedy
# of the findings. Needs new network and mount namespaces: see `make embedded`.
#
#   usage: shop.sh TARGET
set -euo pipefail

target=$1
# shellcheck source=tests/embedded/common.sh
. tests/embedded/common.sh

mkdir bin archive
ln -s "$target/debug/examples/shop" bin
PATH=$PWD/bin:/usr/sbin:/usr/bin:/sbin:/bin
openssl rand -hex 32 >archive.key
export SHOP_META_SECRET_FILE=secret SHOP_META_TOKEN_FILE=token SHOP_META_ARCHIVE_KEY_FILE=archive.key
export SHOP_META_ARCHIVE=$PWD/archive SHOP_META_ARCHIVE_LOCAL=true SHOP_META_ARCHIVE_INTERVAL=1s

#   usage: serve HOST DIRECTORY
serve() {
    ip netns exec "$1" shop serve --meta-name "$1" --meta-data-dir "$2" --meta-listen "$1:9000" \
        --meta-members "$members" >>"$1.log" 2>&1 &
    pids[$1]=$!
}

stop_all() {
    kill "${pids[@]}"
    wait "${pids[@]}"
}

# Replaces the secret in one step, and gives the replicas time to reload it.
set_secret() {
    printf '%s\n' "$@" >secret.new
    mv secret.new secret
    sleep 3
}

echo '# The context exists before the cluster.'
for host in orders-1 orders-2 orders-3; do serve "$host" "$host"; done
shop meta ca >ca.pem
eventually ok curl -sf --cacert ca.pem https://orders-1:9000/livez
expect 'no cluster yet' shop meta context add orders https://orders-1:9000 --ca ca.pem --token-file token
expect '' shop meta context use orders
expect '' shop meta create-cluster --members "$members"
eventually '3 of 3 voters up' shop meta status
if curl -sf --cacert ca.pem https://orders-1:9000/v1/status; then exit 1; fi

echo '# The remedies of the findings. A migration needs an empty cluster, so it comes first.'
etcd --data-dir etcd 2>etcd.log &
eventually OK etcdctl put old value
shop meta migrate copy --etcd 127.0.0.1:2379 >copy.log 2>&1 &
eventually value shop meta get old --local
expect '' shop meta migrate status --etcd 127.0.0.1:2379
expect '' shop meta migrate switch --etcd 127.0.0.1:2379 --yes

expect '' shop meta put shop/a 1
expect '' shop meta doctor
expect '' shop meta backup save all.backup
expect '' shop meta backup save --local local.backup
expect '' shop meta config set archive-expected false
expect '' shop meta config set voters 3
expect voters shop meta config get
expect shop/ shop meta du
expect '1 key' shop meta du shop/
expect orders-3:9000 shop meta member ls
expect '' shop meta quota set shop/ --bytes 1GiB
expect shop/ shop meta quota ls
expect '' shop meta upgrade status
expect '' shop meta upgrade finish

echo '# An invited process joins with the printed command.'
start=$(shop meta member invite --host orders-4 2>/dev/null | sed 's/ NAME / orders-4 /; s/EMPTY_DIR/orders-4/; s/:PORT/:9000/; s/ FILE/ archive.key/')
echo 'shop meta member invite' >>ran
env -u SHOP_META_SECRET_FILE ip netns exec orders-4 bash -c "exec env $start" >orders-4.log 2>&1 &
eventually orders-4:9000 shop meta member ls
expect removed shop meta member remove orders-4 --yes

echo 'long enough' >password
expect '' shop meta role add root --allow admin,read,write,operator
expect '' shop meta user add root --roles root --password-file password
expect '' shop meta token add deploy --user root
expect deploy shop meta token ls --user '*'
expect '' shop meta token set deploy --user root
expect '' shop meta token rm deploy --user root --yes

echo '# The secret is rotated.'
old=$(cat secret)
new=$(openssl rand -hex 32)
set_secret "$old" "accept: $new"
set_secret "$new" "accept: $old"
set_secret "$new"
shop meta ca >ca.pem
expect '' shop meta context rm orders
expect '' shop meta context add orders https://orders-1:9000 --ca ca.pem --token-file token
expect '' shop meta context use orders
expect '' shop meta put rotated yes
eventually '3 of 3 voters up' shop meta status
expect '' shop meta backup status --wait 1m

echo '# All disks are lost. One is found later, and is recovered apart from the others.'
stop_all
expect 'Usage: shop meta recover' shop meta recover --help
expect 'shop meta recover --data-dir orders-2' shop meta recover --data-dir orders-2
lost=$(shop meta recover --data-dir orders-2 --json | jq -r .cluster_id)
expect 'shop serve --meta-name orders-2' shop meta recover --force --data-dir orders-2 --yes "$lost"

expect 'Start it with: shop serve --meta-name orders-1' shop meta restore --name orders-1 --data-dir new-1 --at latest
for number in 1 2 3; do serve "orders-$number" "new-$number"; done
restored=(shop meta -e orders-3:9000 --ca ca.pem --token-file token)
expect '' shop meta context rm orders
eventually '3 of 3 voters up' "${restored[@]}" status
expect yes "${restored[@]}" get rotated
stop_all

# Every remedy is the start of a command above.
# shellcheck disable=SC2016
grep -oE '`axon(-server)? [^`]*`' "$findings" | tr -d "\`'" | sed -E 's/^[^ ]+/shop meta/; s/ PREFIX//' | sort -u |
    while read -r remedy; do
        grep -qF -- "$remedy" ran || { echo "FAILED: this remedy was not run: $remedy"; exit 1; }
    done
echo 'All remedies have run.'
