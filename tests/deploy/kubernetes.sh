# shellcheck shell=bash
# Shared by the tests that need Kubernetes: a real control plane, with kubelet.py as its only node.
. tests/deploy/containers.sh

# Names the check that has ended a test.
set -E
trap '((BASH_SUBSHELL)) || echo "FAILED at ${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND" >&2' ERR

start_kubernetes() {
    # Kubernetes stores its own objects in Axon, too.
    axon-server init --name etcd --data-dir etcd >/dev/null
    axon-server run --name etcd --data-dir etcd --members 127.0.0.1:9001 2>etcd.log &
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -addext subjectAltName=IP:127.0.0.1,IP:10.0.0.254,IP:fd00::254 \
        -out api.pem -keyout api.key 2>/dev/null
    echo admin,admin,1,system:masters >tokens
    kube-apiserver --etcd-servers=http://127.0.0.1:9000 --tls-cert-file=api.pem --tls-private-key-file=api.key \
        --advertise-address=10.0.0.254 --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range=10.1.0.0/24 \
        --service-account-issuer=test --service-account-{key,signing-key}-file=api.key 2>api.log &

    export KUBECONFIG=$work/kubeconfig
    {
        kubectl config set-cluster test --server=https://127.0.0.1:6443 --certificate-authority=api.pem
        kubectl config set-credentials test --token=admin
        kubectl config set-context test --cluster=test --user=test
        kubectl config use-context test
    } >/dev/null
    eventually kubectl get --raw /readyz
    kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null
    kubectl create -f - <<<'{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node"}}' >/dev/null

    # The node sends no heartbeats.
    kube-controller-manager --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 --root-ca-file=api.pem \
        --controllers='*,-node-lifecycle-controller' 2>controllers.log &
    eventually kubectl get serviceaccount/default configmap/kube-root-ca.crt

    mkdir down
    echo ipv4 >family
    export -f add_host publish contain
    "$source/tests/deploy/kubelet.py" >kubelet.log 2>&1 &
}

# Runs `kubectl exec POD -- COMMAND...` itself, because the API server would need a real kubelet for that.
kubectl() {
    [ "$1" = exec ] || { command kubectl "$@"; return; }

    local enter
    mapfile -d '' enter <"pods/$2/exec"
    "${enter[@]}" "${@:4}"
}

# usage: pod POD JQ_FILTER
pod() { kubectl get pod "$1" -o json | jq -r "$2"; }

# Succeeds if the pods' readiness is `True` or `False`, as given.
#
#   usage: readiness_is STATUS POD...
readiness_is() {
    kubectl get pods "${@:2}" -o json |
        jq -e --arg status "$1" '[(.items // [.])[] | .status.conditions[0].status == $status] | all'
}

# Succeeds if all pods of a StatefulSet are up to date and ready.
rolled_out() {
    kubectl get statefulset "$1" -o json | jq -e '.metadata.generation == .status.observedGeneration and
        ([.spec.replicas, .status.replicas, .status.updatedReplicas, .status.readyReplicas] | unique | length == 1)'
}

# Kills the containers of the pods, and keeps them from starting until `repair`.
crash() {
    local name
    for name in "$@"; do touch "down/$name"; done
    eventually readiness_is False "$@"
}

repair() { rm down/*; }

# Runs a `helm upgrade` of the release `axon` that keeps the other values.
upgrade() { helm upgrade axon deploy/helm --reuse-values "$@" >/dev/null; }

# Lets `axon` use the release `axon`.
connect() {
    (eval "$(documented Kubernetes 3)")
    AXON_ENDPOINTS=$(echo axon-{0,1,2}.axon-peers.default.svc.cluster.local:9000 | tr ' ' ,)
    AXON_TOKEN=$(<token)
    export AXON_ENDPOINTS AXON_TOKEN AXON_CA=$work/ca.pem
}

# Uninstalls a release and waits for its pods to end. Its volumes and its Secret stay.
uninstall() {
    helm uninstall "$1" >/dev/null
    eventually prints "No resources" kubectl get pods -l "app.kubernetes.io/instance=$1,!job-name"
}

# Records each moment at which two pods with the label are unready or terminating, until `check_disruptions`.
watch_disruptions() {
    : >disruptions
    command kubectl get pods -l "$1" --watch -o json > >(jq -cn --unbuffered '
        foreach inputs as $pod ({}; .[$pod.metadata.name] = ($pod.metadata.deletionTimestamp or $pod.status.conditions[0].status != "True"))
        | map_values(select(.)) | keys | select(length > 1)' >disruptions) &
    watcher=$!
}

check_disruptions() {
    kill "$watcher"
    [ ! -s disruptions ] || { echo "FAILED: these pods were down at the same time: $(head -1 disruptions)" && exit 1; }
}

# Deletes a pod, and checks that a URL still answers two seconds later. HOST stands for the pod's address.
check_draining() {
    local url=${2/HOST/$(pod "$1" .status.podIP)}
    kubectl delete pod "$1" --wait=false >/dev/null
    sleep 2
    curl -fsSk --max-time 10 --noproxy '*' "$url" >/dev/null || { echo "FAILED: $1 closed its port too early" && exit 1; }
    eventually prints null pod "$1" .metadata.deletionTimestamp
}
