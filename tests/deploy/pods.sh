#!/usr/bin/env bash
# Installs the chart in a real Kubernetes control plane, with the commands of docs/deployment.md. This script takes the place of the
# kubelet and of DNS: it runs each pod in the image's files, with its arguments, user and mounts, at a new address after each start.
# A second release has the values for clients of etcd, and only IPv6. Then the script runs the services of the Compose file.
#
#   usage: pods.sh TARGET IMAGE_TAR     (`buildah push` has written the image as a docker archive)
. tests/deploy/common.sh

mkdir layers image
tar -xf "$2" -C layers
jq -r '.[0].Layers[]' layers/manifest.json | xargs -I % tar -xf layers/% -C image
jq .config "layers/$(jq -r '.[0].Config' layers/manifest.json)" >image.json
mapfile -t entrypoint < <(jq -r '.Entrypoint[]' image.json)

# Debian's static BusyBox stands in for the image of that name.
install -D "$(command -v busybox)" busybox/bin/busybox
mkdir -p {image,busybox}/{proc,etc/axon,run/secrets,work,archive}
install -d -m 777 shared-archive
echo 127.0.0.1 localhost | tee hosts busybox/etc/hosts >image/etc/hosts
mount --bind hosts /etc/hosts

# Adds a name to DNS, or changes its address.
publish() {
    grep -v " $1\$" hosts >hosts.new
    printf '%-15s %s\n' "$2" "$1" >>hosts.new

    # One write and no truncation, or a concurrent lookup would find an empty file. With padded addresses, the file never shrinks.
    dd if=hosts.new of=hosts bs=1M conv=notrunc status=none
}

declare -A pid host address
hosts=0
family=ipv4
# usage: run HOST_NAME ROOT UID:GID "DIRECTORY:MOUNT_POINT ..." "VARIABLE=VALUE ..." COMMAND...
run() {
    local name=${1%%.*}
    add_host $((++hosts)) $family
    host[$name]=host$hosts
    address[$name]=$(ip -n host$hosts -json address show eth0 scope global | jq -r '.[0].addr_info[].local // empty')
    publish "$1" "${address[$name]}"

    ip netns exec host$hosts bash -ec '
        mount --bind -o ro "$0" "$0"
        for mount in /proc:/proc hosts:/etc/hosts shared-archive:/archive $1; do mount --bind "${mount%:*}" "$0${mount#*:}"; done
        exec "${@:2}"' "$2" "$4" env -i $(jq -r '.Env[]' image.json) $5 /usr/bin/setpriv --no-new-privs \
        /usr/sbin/chroot --userspec="$3" "$2" "${@:6}" >>"$name.log" 2>&1 &
    pid[$name]=$!
}

stop() {
    kill "-$1" "${pid[$2]}" 2>/dev/null || true
    wait "${pid[$2]}" 2>/dev/null || true
    ip link delete "${host[$2]}"
}

# usage: spec POD FILTER
spec() { jq -r ".spec | $2" "$1.json"; }

# Waits until a pod exists, and creates its volumes.
prepare_pod() {
    local pod=$1 volume projection key path
    eventually kubectl get pod "$pod" -o json
    mv last.log "$pod.json"

    rm -rf "$pod/secrets"
    for volume in $(spec "$pod" '.volumes[].name'); do
        install -d -m 2775 -g "$(spec "$pod" .securityContext.fsGroup)" "$pod/$volume"
    done

    for projection in $(spec "$pod" '.volumes[].projected.sources[]?.secret | tojson'); do
        kubectl get secret "$(jq -r .name <<<"$projection")" -o json >secret.json
        jq -r --argjson projection "$projection" '$projection.items // (.data | keys | map({key: ., path: .})) | .[] | "\(.key) \(.path)"' secret.json |
            while read -r key path; do jq -er --arg key "$key" '.data[$key]' secret.json | base64 -d >"$pod/secrets/$path"; done
    done
    chmod "$(printf %o "$(spec "$pod" '.volumes[].projected.defaultMode // empty')")" "$pod"/secrets/*
}

# usage: start_container POD HOST_NAME FILTER     (the filter selects the container in the pod's spec)
start_container() {
    local pod=$1 container=$3 root command
    root=$(spec "$pod" "$container"' | if .image | startswith("busybox:") then "busybox" else "image" end')

    # An argument may have several lines.
    mapfile -d '' command < <(jq -j --slurpfile image image.json ".spec$container"' |
        (.command // $image[0].Entrypoint) + .args | .[] + "\u0000"' "$pod.json")

    run "$2" "$root" "$(spec "$pod" '.securityContext | "\(.runAsUser):\(.runAsGroup)"')" \
        "$(spec "$pod" "$container.volumeMounts[] | \"$pod/\(.name):\(.mountPath)\"")" \
        "$(spec "$pod" "$container"'.env[]? | select(.value) | "\(.name)=\(.value)"')" "${command[@]//'$(POD_NAME)'/$pod}"
}

start_pod() {
    prepare_pod "$1"
    start_container "$1" "$(spec "$1" '.hostname + "." + .subdomain').default.svc.cluster.local" '.containers[0]'
}

# Starts the pod of a job, and sets `job_pod` to its name.
start_job() {
    local pending=(kubectl get pods -l "job-name=$1" --field-selector status.phase=Pending -o name)
    eventually prints pod/ "${pending[@]}"
    job_pod=$("${pending[@]}" | cut -d / -f 2)
    prepare_pod "$job_pod"

    start_container "$job_pod" "$job_pod" '.initContainers[0]'
    wait_for_job
    start_container "$job_pod" "$job_pod" '.containers[0]'
}

wait_for_job() {
    wait "${pid[$job_pod]}" || { echo "FAILED: $job_pod" && cat "$job_pod.log" && exit 1; }
}

# Waits for the job's container, and reports its success to Kubernetes.
finish_job() {
    wait_for_job
    kubectl patch pod "$job_pod" --subresource status --patch '{"status": {"phase": "Succeeded"}}' >/dev/null
}

# Prints the address of a pod as the host of a URL.
url_host() {
    if [ $family = ipv6 ]; then echo "[${address[$1]}]"; else echo "${address[$1]}"; fi
}

# Sends a pod's probes as a kubelet does: to its address, and without credentials.
probe() {
    local url
    for url in $(spec "$1" '.containers[0] | (.ports | INDEX(.name)) as $ports | .startupProbe, .livenessProbe, .readinessProbe |
        .httpGet | "\(.scheme)://HOST:\($ports[.port].containerPort)\(.path)"'); do
        eventually curl -fsSk --noproxy '*' "${url/HOST/$(url_host "$1")}"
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
grep -q "set existingSecret" <(helm template axon deploy/helm 2>&1)
helm template axon deploy/helm --set existingSecret=own >/dev/null
eval "$(documented Kubernetes 1)" >/dev/null
for pod in axon-{0,1,2}; do start_pod $pod; done
for pod in axon-{0,1,2}; do probe $pod; done
# A kernel without IPv6 could not listen on [::].
prints 0.0.0.0:9000 ip netns exec "${host[axon-0]}" ss -ltn
(eval "$(documented Kubernetes 2)")
AXON_ENDPOINTS=$(echo axon-{0,1,2}.axon-peers.default.svc.cluster.local:9000 | tr ' ' ,)
export AXON_ENDPOINTS AXON_CA=$work/ca.pem AXON_TOKEN=$(<token)
curl -fsS --noproxy '*' --cacert ca.pem --resolve "axon.default.svc:9000:${address[axon-1]}" https://axon.default.svc:9000/readyz >/dev/null

start_writes
eval "$(documented Kubernetes 3)" >/dev/null
roll axon-{2,1,0}
prints --expected-cluster-id kubectl get pod axon-0 -o yaml
eval "$(documented Kubernetes 4)" >/dev/null
start_pod axon-3
probe axon-3
eventually prints "3 of 3 voters up, 1 standing by" axon status
grep -q "fewer replicas than voters" <(helm upgrade axon deploy/helm --reuse-values --set replicas=2 2>&1)
eval "$(documented Kubernetes 5)" >/dev/null
stop TERM axon-3
eventually prints "Healthy" axon doctor

# A lost volume, and then an archive: here in a directory that all pods share.
stop KILL axon-1
rm -r axon-1/data
start_pod axon-1
probe axon-1
kubectl create secret generic key --from-literal="archive.key=$(openssl rand -hex 32)" >/dev/null
helm upgrade axon deploy/helm --reuse-values --set archive.url=/archive,archive.keySecret=key >/dev/null
roll axon-{2,1,0}
axon backup status --wait 1m >/dev/null
check_writes 10000
for pod in axon-{0,1,2}; do stop KILL $pod; done
for pod in axon-{0,1,2}; do start_pod $pod; done
eventually axon get load/a0
for pod in axon-{0,1,2}; do stop TERM $pod; done

# A second release replaces an etcd, in a network with IPv6 only. The variables of the first release must not apply to it.
family=ipv6
unset AXON_ENDPOINTS AXON_CA AXON_TOKEN

# Runs Helm, and the job for which it waits.
with_job() {
    eval "$1" >/dev/null &
    local helm=$!
    start_job store-admin
    finish_job
    wait $helm
}

# usage: certify NAME [OPTION]...     (writes NAME.pem and NAME.key)
certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -out "$1.pem" -keyout "$1.key" "${@:2}" 2>/dev/null
}

# Sends a request for the caller's identity to the service, and prints the response and its status.
#
#   usage: ask SCHEME [CURL_OPTION]...
ask() {
    curl -sS --noproxy '*' --cacert ca.pem --write-out ' status %{http_code}' "${@:2}" "$1://store.default.svc:$port/v1/me"
}

# Takes the place of kube-proxy: the service's name leads to a pod, whose port must be the service's target.
route_service() {
    local target
    kubectl get service store -o json >service.json
    port=$(spec service '.ports[0].port')
    target=$(spec service '.ports[0].targetPort')
    [ "$port" = "$(spec store-0 ".containers[0].ports[] | select(.name == \"$target\").containerPort")" ]
    publish store.default.svc "${address[store-0]}"
}

certify client-ca
certify root -CA client-ca.pem -CAkey client-ca.key -addext basicConstraints=CA:false
certify unknown-user -CA client-ca.pem -CAkey client-ca.key -addext basicConstraints=CA:false
mkdir forged
(cd forged && certify root -addext basicConstraints=CA:false)
ip address add fd00:1::254/128 dev lan nodad
openssl rand -hex 16 >password

eval "$(documented Kubernetes 6)" >/dev/null
for pod in store-{0,1,2}; do start_pod $pod; done
for pod in store-{0,1,2}; do probe $pod; done
(eval "$(documented Kubernetes 2 | sed 's/secret axon/secret store/')")
bearer=(--oauth2-bearer "$(<token)")
route_service
[ "$port" = 2379 ]
prints "3 of 3 voters up" axon status -e store.default.svc:2379 --ca ca.pem --token-file token
prints "must use https" ask http "${bearer[@]}"
prints "status 401" ask https --cert root.pem --key root.key

# Clients without TLS, from one of the networks and from another one.
eval "$(documented Kubernetes 7)" >/dev/null
roll store-{2,1,0}
route_service
prints "status 200" ask http "${bearer[@]}"
prints "status 401" ask http
ip -n "${host[store-0]}" route add default via fd00::254
prints "must use https" ask http "${bearer[@]}" --interface fd00:1::254

# Client certificates. The probes have none.
eval "$(documented Kubernetes 8)" >/dev/null
roll store-{2,1,0}
route_service
prints "status 200" ask https --cert root.pem --key root.key
prints "status 000" ask https --cert forged/root.pem --key forged/root.key
prints "certificate is required" ask https "${bearer[@]}"

helm upgrade store deploy/helm --reuse-values --set clientAuth=optional >/dev/null
roll store-{2,1,0}
route_service
prints "status 200" ask https "${bearer[@]}"
prints "status 401" ask https

# The first user.
with_job "$(documented Kubernetes 9)"
export AXON_ENDPOINTS=store.default.svc:2379 AXON_CA=$work/ca.pem
axon login --user root --password-file password >/dev/null
prints "read \*, write \*, operator, admin" axon whoami
prints '"user":"root"' ask https --cert root.pem --key root.key
prints "status 401" ask https --cert unknown-user.pem --key unknown-user.key
helm get all store >release.log
grep -F -f password store-*.{json,log} release.log && echo "FAILED: the password has leaked" && exit 1

# An upgrade neither resets that user's password, nor creates the user again.
export AXON_TOKEN=$(<token)
openssl rand -hex 16 >new-password
axon user set root --password-file new-password
with_job "helm upgrade store deploy/helm --reuse-values"
axon login --user root --password-file new-password >/dev/null
axon user add ada --roles admin --password-file new-password
axon user rm root --yes
with_job "helm upgrade store deploy/helm --reuse-values"
[ "$(axon user ls --json | jq -r '.users[].name')" = ada ]

# At an installation, the job waits for the replicas. Their volumes have the role but no user, as after an interrupted job.
axon user rm ada --yes
helm get values store -o yaml >values.yaml
for pod in store-{0,1,2}; do stop TERM $pod; done
helm uninstall store --cascade foreground --wait >/dev/null
helm install store deploy/helm -f values.yaml >/dev/null &
installation=$!
start_job store-admin
eventually grep -q error "$job_pod.log"
for pod in store-{0,1,2}; do start_pod $pod; done
route_service
finish_job
wait $installation
axon login --user root --password-file password >/dev/null

# A running cluster moves to another port.
helm upgrade store deploy/helm --reuse-values --set port=9000,admin.name=,admin.passwordSecret= >/dev/null
roll store-{2,1,0}
route_service
eventually prints "3 of 3 voters up" axon status -e store.default.svc:9000
for pod in store-{0,1,2}; do stop TERM $pod; done

family=ipv4
(eval "$(documented Containers 1)")
mkdir secrets
cp -p deploy/{secret,token} secrets
docker-compose -f deploy/compose.yaml config --format json >compose.json
for name in axon{1,2,3}; do
    service() { jq -r ".services.$name | $1" compose.json; }
    cp -a "image$(service '.volumes[0].target')" $name
    run $name image "$(jq -r .User image.json)" "$name:$(service '.volumes[0].target') secrets:/run/secrets" \
        "$(service '.environment | to_entries[] | "\(.key)=\(.value)"')" "${entrypoint[@]}" $(service '.command[]')
done
axon-server ca --secret-file deploy/secret >ca.pem
eventually prints "3 of 3 voters up" axon status -e axon1:9000 --token-file deploy/token
umount /etc/hosts
succeed "the pods started, moved, scaled up and down, archived, and served each kind of client over IPv6; the services of Compose started"
