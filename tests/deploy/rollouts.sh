#!/usr/bin/env bash
# Checks that no change of the chart's values costs the quorum, and that a change can still repair broken pods.
#
#   usage: rollouts.sh TARGET IMAGE_TAR [CHECK]...     (a CHECK is a function below; all of them by default)
. tests/deploy/kubernetes.sh

# The last chart that left rollouts to the StatefulSet controller.
EARLIER_CHART=802a593a

# Helm keeps ten revisions by default, and the last check needs the first one.
export HELM_MAX_HISTORY=0

# Runs an upgrade that changes the pods in a harmless way.
change() { upgrade --set "resources.requests.cpu=$((++changes))m" "$@"; }
changes=0

uids() { kubectl get pods "$@" -o 'jsonpath={.items[*].metadata.uid}'; }

# Crashes the pods until they are replaced, like a setting that the next change corrects.
break_until_replaced() {
    local name
    for name in "$@"; do touch "down/$(pod "$name" .metadata.uid)"; done
    eventually readiness_is False "$@"
}

# Cuts the pods off from each other, until they are replaced or the argument is `off`.
partition() {
    local name
    for name in axon-{0,1,2}; do bridge link set dev "$(<"pods/$name/host")" isolated "$1"; done
}

# Runs a check during which writes must go on, and at most one pod may be down.
with_quorum() {
    watch_disruptions app.kubernetes.io/name=axon
    start_writes
    "$@"
    eventually rolled_out axon
    check_disruptions
    check_writes 10000
    axon rm -r --yes load/ >/dev/null 2>&1
}

# Gives a rollout the time to take a wrong step. It looks for outdated pods every ten seconds.
let_rollout_run() {
    sleep 20
    [ ! -s disruptions ] || check_disruptions
}

# This is also the upgrade from the earlier chart, unless another check has run before.
waits_for_a_crashed_pod() {
    crash axon-0
    change
    let_rollout_run
    repair
}

# The second change arrives while the replacement of axon-1 is not ready yet.
waits_for_an_earlier_rollout() {
    local before
    before=$(pod axon-1 .metadata.uid)
    change
    eventually prints true pod axon-1 ".metadata | .deletionTimestamp != null or .uid != \"$before\""
    touch down/axon-1
    change
    let_rollout_run
    repair
}

repairs_a_broken_pod() {
    break_until_replaced axon-0
    change --wait --timeout 2m
    rolled_out axon >/dev/null
}

reverts_a_bad_image() {
    prints "rolled back" upgrade --set image=missing:1 --atomic --timeout 45s
    rolled_out axon >/dev/null
}

follows_kubectl() {
    kubectl rollout restart statefulset axon >/dev/null
}

drains_a_deleted_pod() {
    check_draining axon-1 https://HOST:9000/readyz
}

# With another secret, the new pod runs but is never ready. A short loss of the quorum must not spread that secret.
contains_bad_values() {
    local before
    before=$(uids axon-0 axon-1)
    kubectl create secret generic other --from-literal={secret,token}="$(openssl rand -hex 32)" >/dev/null
    upgrade --set existingSecret=other
    eventually prints other pod axon-2 .spec.volumes
    eventually prints true pod axon-2 '.status.containerStatuses[0].started'

    partition on
    eventually readiness_is False axon-{0,1,2}
    sleep 10
    partition off
    eventually readiness_is True axon-{0,1}
    [ "$(uids axon-0 axon-1)" = "$before" ]

    watch_disruptions app.kubernetes.io/name=axon
    helm rollback axon --wait >/dev/null
    rolled_out axon >/dev/null
    check_disruptions
}

repairs_a_lost_quorum() {
    break_until_replaced axon-{0,1}
    eventually readiness_is False axon-2
    change --wait --timeout 2m

    # Here all pods run, and only new pods can reach the others.
    partition on
    eventually readiness_is False axon-{0,1,2}
    change --wait --timeout 2m
    rolled_out axon >/dev/null
}

# Checks that a rollback to the previous revision fails with a reason, and follows the job's advice.
check_refused_rollback() {
    local revision replicas
    revision=$(helm get metadata axon -o json | jq .revision)
    replicas=$(kubectl get statefulset axon -o 'jsonpath={.spec.replicas}')
    prints axon-rollback helm rollback axon
    grep -q "$1" pods/axon-rollback-*/log
    [ "$(kubectl get statefulset axon -o 'jsonpath={.spec.replicas}')" = "$replicas" ]
    helm rollback axon "$revision" >/dev/null
}

refuses_an_unsafe_scale_down() {
    upgrade --set replicas=4
    eventually rolled_out axon
    crash axon-0
    prints "first repair axon-0" upgrade --set replicas=3
    check_refused_rollback "first repair axon-0"
    repair

    # A pod that is down may always go.
    eventually rolled_out axon
    crash axon-3
    upgrade --set replicas=3
    repair
    eventually rolled_out axon
}

refuses_a_rollback_below_the_voters() {
    upgrade --wait --set replicas=5,voters=5
    eventually prints "5 of 5 voters up" axon status
    check_refused_rollback "first lower voters"

    # The pods still run with five voters.
    upgrade --set voters=3
    prints "fewer replicas than voters" upgrade --set replicas=3

    upgrade --wait --set voters=3
    eventually prints "3 of 3 voters up" axon status
    upgrade --set replicas=3
    eventually rolled_out axon
}

# The earlier chart has no Deployment, so the StatefulSet controller must take over again.
returns_to_the_earlier_chart() {
    helm rollback axon 1 --wait >/dev/null
    prints RollingUpdate kubectl get statefulset axon -o yaml
    rolled_out axon >/dev/null
}

has_no_other_rights() {
    local can=(kubectl auth can-i --as system:serviceaccount:default:axon-rollout)
    prints yes "${can[@]}" delete pod/axon-2
    prints '^no' "${can[@]}" delete pod/other-0
    prints '^no' "${can[@]}" list pods
    prints '^no' "${can[@]}" get secret/axon
    prints '^no' "${can[@]}" patch statefulset/axon
}

start_kubernetes
mkdir earlier
git -C "$source" archive $EARLIER_CHART:deploy/helm | tar -x -C earlier
helm install axon ./earlier >/dev/null
eventually kubectl exec axon-0 -- axon-server create-cluster --members 127.0.0.1:9001 --secret-file /etc/axon/secret --if-not-exists
eventually rolled_out axon
connect

checks=("${@:3}")
((${#checks[@]})) || checks=(
    waits_for_a_crashed_pod waits_for_an_earlier_rollout repairs_a_broken_pod reverts_a_bad_image follows_kubectl drains_a_deleted_pod
    contains_bad_values repairs_a_lost_quorum refuses_an_unsafe_scale_down refuses_a_rollback_below_the_voters has_no_other_rights
    returns_to_the_earlier_chart
)
for check in "${checks[@]}"; do
    echo "$check"
    case $check in
    contains_bad_values | repairs_a_lost_quorum | refuses_* | has_*) "$check" ;;
    *) with_quorum "$check" ;;
    esac
done
succeed "no change of values cost the quorum, and changes repaired broken pods"
