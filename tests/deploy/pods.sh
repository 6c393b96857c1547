#!/usr/bin/env bash
# Installs the chart in a real Kubernetes control plane, with the commands of docs/deployment.md. This script takes the place of the
# kubelet and of DNS: it runs each pod in the image's files, with its arguments, user and mounts, at a new address after each start.
# Then it does the same for the Compose file.
#
#   usage: pods.sh TARGET IMAGE_TAR     (`buildah push` has written the image as a docker archive)
. tests/deploy/common.sh

mkdir layers image
tar -xf "$2" -C layers
jq -r '.[0].Layers[]' layers/manifest.json | xargs -I % tar -xf layers/% -C image
jq .config "layers/$(jq -r '.[0].Config' layers/manifest.json)" >image.json
mkdir -p image/{proc,etc/axon,run/secrets}
echo 127.0.0.1 localhost | tee hosts >image/etc/hosts
mount --bind hosts /etc/hosts

declare -A pid address
hosts=0
# usage: run HOST_NAME UID:GID "DIRECTORY:MOUNT_POINT ..." "VARIABLE=VALUE ..." ARGUMENT...
run() {
    local name=${1%%.*} others
    add_host $((++hosts))
    address[$name]=10.0.0.$hosts
    others=$(grep -v " $1\$" hosts)
    printf '%s\n' "$others" "10.0.0.$hosts $1" >hosts
    ip netns exec host$hosts bash -ec '
        mount --bind -o ro image image
        for mount in /proc:/proc hosts:/etc/hosts $0; do mount --bind "${mount%:*}" "image${mount#*:}"; done
        exec "$@"' "$3" env -i $(jq -r '.Env[]' image.json) $4 /usr/bin/setpriv --no-new-privs \
        /usr/sbin/chroot --userspec="$2" image $(jq -r '.Entrypoint[]' image.json) "${@:5}" >>"$name.log" 2>&1 &
    pid[$name]=$!
}

stop() {
    kill "-$1" "${pid[$2]}" 2>/dev/null || true
    wait "${pid[$2]}" 2>/dev/null || true
    ip link delete "host${address[$2]##*.}"
}

start_pod() {
    eventually kubectl get pod "$1" -o json
    mv last.log "$1.json"
    spec() { jq -r ".spec | $1" "$pod.json"; }
    local pod=$1 group secret
    group=$(spec .securityContext.fsGroup)
    install -d -m 2775 -g "$group" "$1"/{data,secrets}
    for secret in $(spec '.volumes[].projected.sources[]?.secret.name'); do
        kubectl get secret "$secret" -o json | jq -r '.data | to_entries[] | "\(.key) \(.value)"' |
            while read -r key value; do base64 -d <<<"$value" >"$1/secrets/$key"; done
    done
    chmod "$(printf %o "$(spec '.volumes[].projected.defaultMode // empty')")" "$1"/secrets/*
    run "$(spec '.hostname + "." + .subdomain').default.svc.cluster.local" "$(spec '.securityContext | "\(.runAsUser):\(.runAsGroup)"')" \
        "$(spec ".containers[0].volumeMounts[] | \"$1/\(.name):\(.mountPath)\"")" "" $(spec '.containers[0].args[]' | sed "s/\$(POD_NAME)/$1/")
}

probe() {
    for url in $(jq -r '.spec.containers[0] | .startupProbe, .livenessProbe, .readinessProbe | .httpGet | "\(.scheme)://IP:9000\(.path)"' "$1.json"); do
        eventually curl -fsSk --noproxy '*' "${url/IP/${address[$1]}}"
    done
}

# Replaces the pods one at a time, as a rolling update does.
roll() {
    for pod in "$@"; do
        stop TERM "$pod"
        kubectl delete pod "$pod" --ignore-not-found >/dev/null
        start_pod "$pod"
        probe "$pod"
    done
}

# Kubernetes stores its own objects in Axon, too.
axon-server run --name etcd --data-dir etcd --members 127.0.0.1:9001 2>etcd.log &
openssl genrsa -out key 2>/dev/null
echo admin,admin,1,system:masters >tokens
kube-apiserver --etcd-servers=http://127.0.0.1:9000 --cert-dir=certificates --advertise-address=10.0.0.254 --token-auth-file=tokens \
    --service-cluster-ip-range=10.1.0.0/24 --service-account-issuer=test --service-account-{key,signing-key}-file=key 2>api.log &
{
    kubectl config set-cluster test --server=https://127.0.0.1:6443 --insecure-skip-tls-verify
    kubectl config set-credentials test --token=admin
    kubectl config set-context test --cluster=test --user=test
    kubectl config use-context test
} >/dev/null
eventually kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
kube-controller-manager --kubeconfig=.kube/config --leader-elect=false --secure-port=0 2>controllers.log &

cp -R "$source/deploy" .
eval "$(documented Kubernetes 1)" >/dev/null
for pod in axon-{0,1,2}; do start_pod $pod; done
for pod in axon-{0,1,2}; do probe $pod; done
(eval "$(documented Kubernetes 2)")
AXON_ENDPOINTS=$(echo axon-{0,1,2}.axon-peers.default.svc.cluster.local:9000 | tr ' ' ,)
export AXON_ENDPOINTS AXON_CA=$work/ca.pem AXON_TOKEN=$(<token)
curl -fsS --noproxy '*' --cacert ca.pem --resolve "axon.default.svc:9000:${address[axon-1]}" https://axon.default.svc:9000/readyz >/dev/null

start_writes
eval "$(documented Kubernetes 3)" >/dev/null
start_pod axon-3
probe axon-3
roll axon-{2,1,0}
eventually prints "4 of 4 voters up" axon status
grep -q "one at a time" <(helm upgrade axon deploy/helm --reuse-values --set replicas=2 2>&1)
eval "$(documented Kubernetes 4)" >/dev/null
stop TERM axon-3
roll axon-{2,1,0}
eventually prints "Healthy" axon doctor

# A lost volume, and then an archive: here in each pod's volume.
stop KILL axon-1
rm -r axon-1/data
start_pod axon-1
probe axon-1
kubectl create secret generic key --from-literal="archive.key=$(openssl rand -hex 32)" >/dev/null
helm upgrade axon deploy/helm --reuse-values --set archive.url=/var/lib/axon/archive,archive.keySecret=key >/dev/null
roll axon-{2,1,0}
axon backup status --wait 1m >/dev/null
check_writes 10000
for pod in axon-{0,1,2}; do stop KILL $pod; done
for pod in axon-{0,1,2}; do start_pod $pod; done
eventually axon get load/a0
for pod in axon-{0,1,2}; do stop TERM $pod; done

(eval "$(documented Containers 1)")
mkdir secrets
cp -p deploy/{secret,token} secrets
docker-compose -f deploy/compose.yaml config --format json >compose.json
for name in axon{1,2,3}; do
    service() { jq -r ".services.$name | $1" compose.json; }
    cp -a "image$(service '.volumes[0].target')" $name
    run $name "$(jq -r .User image.json)" "$name:$(service '.volumes[0].target') secrets:/run/secrets" \
        "$(service '.environment | to_entries[] | "\(.key)=\(.value)"')" $(service '.command[]')
done
axon-server ca --secret-file deploy/secret >ca.pem
eventually prints "3 of 3 voters up" axon status -e axon1:9000 --token-file deploy/token
umount /etc/hosts
succeed "the pods started, moved, scaled up and down, and archived; the services of Compose started"
