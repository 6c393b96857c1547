#!/usr/bin/env bash
# Deploys the StatefulSet of docs/scaling.md with the commands of that page. `axon-server` stands in for the service.
#
#   usage: service.sh TARGET IMAGE_TAR
. tests/deploy/kubernetes.sh

manual() { documented "As a StatefulSet" "$2" "$1" scaling.md; }

# The image `orders` has the settings of the page's table.
(umask 077 && openssl rand -hex 32 >secret)
cp -al images/axon images/orders
cp images/busybox/bin/busybox images/orders
install -m 400 -o 65532 secret images/orders
cat >images/orders/start <<'END'
exec axon-server run --name "$HOSTNAME" --data-dir /data/axon --secret-file /secret --token-file /token \
    --listen 0.0.0.0:8000 --plaintext-clients 10.0.0.0/24 --advertise "$HOSTNAME.orders-peers" \
    --peer-listen 0.0.0.0:7000 --peer-advertise "$HOSTNAME.orders-peers:7000" \
    --members orders-0.orders-peers:7000,orders-1.orders-peers:7000,orders-2.orders-peers:7000
END
openssl rand -hex 32 | install -m 400 -o 65532 /dev/stdin images/orders/token
jq '.Entrypoint = ["/busybox", "sh", "/start"]' images/axon.json >images/orders.json

start_kubernetes
kubectl label namespace default pod-security.kubernetes.io/enforce- >/dev/null
manual yaml 1 >orders.yaml
kubectl apply -f orders.yaml >/dev/null
eval "$(manual bash 1)" >/dev/null
eventually rolled_out orders

# A deploy waits for a crashed pod, and goes on when that pod is back.
watch_disruptions app=orders
crash orders-0
sed -i s/orders:1.0/orders:1.1/ orders.yaml
eval "$(manual bash 2)" >deploy.log &
deploy=$!
eventually grep "waiting for orders-0" deploy.log
sleep 10
repair
eventually rolled_out orders
wait $deploy
check_disruptions

check_draining orders-1 http://HOST:8000/readyz
succeed "the service's cluster was created, and a deploy stopped one pod at a time"
