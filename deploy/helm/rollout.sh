#!/bin/sh
# Replaces the outdated pods of a StatefulSet that has `updateStrategy: OnDelete`, without costing
# its cluster the quorum. Exits when all pods are up to date and ready. The script keeps no state,
# so you can interrupt it, or run it twice at the same time.
#
#   usage: rollout.sh STATEFULSET [NAMESPACE]
#
# - Unready pods go first, so that a change can repair them. That also holds without a quorum, when
#   all pods are unready.
# - A ready pod goes only while all pods are ready, and only if the disruption budget allows it.
# - A new pod that is not ready may have bad settings, so no pod that has worked since then goes.
#
# The chart runs this script with nothing but a shell, `sleep` and `kubectl`.

# shellcheck disable=SC3012 # BusyBox, dash and bash all compare strings with \< and \>.
set -eu

name=${1:?usage: rollout.sh STATEFULSET [NAMESPACE]}
namespace=${2:-}

get() { kubectl get ${namespace:+--namespace "$namespace"} "$@"; }

# Prints a message, unless it repeats the previous one.
report() {
    [ "$1" = "${reported:-}" ] || echo "$1"
    reported=$1
}

# Sets `replicas` and `wanted`, the revision that all pods should have.
read_statefulset() {
    fields=$(get statefulset "$name" -o 'jsonpath={.metadata.namespace},{.metadata.generation},{.status.observedGeneration},{.spec.replicas},{.status.updateRevision}')
    IFS=, read -r namespace generation observed replicas wanted <<END
$fields
END
}

# Sets `pods` to one line for each pod, from the highest ordinal to the lowest.
read_pods() {
    set --
    while [ $# -lt "$replicas" ]; do set -- "$name-$#" "$@"; done

    pods=$(get pods "$@" --ignore-not-found --no-headers -o "custom-columns=\
POD:.metadata.name,VERSION:.metadata.resourceVersion,REVISION:.metadata.labels.controller-revision-hash,\
CREATED:.metadata.creationTimestamp,DELETED:.metadata.deletionTimestamp,\
READY:.status.conditions[?(@.type==\"Ready\")].status,SINCE:.status.conditions[?(@.type==\"Ready\")].lastTransitionTime,\
STARTED:.status.containerStatuses[*].started")
}

# Calls a function for each pod, with its fields in variables. `state` is `ready`, `unready` (the
# pod runs, and may be voting) or `down`, and `since` is the time at which its readiness changed.
for_each_pod() {
    while read -r pod version revision created deleted ready since started; do
        [ -n "$pod" ] || continue
        [ "$since" != '<none>' ] || since=$created
        case $ready,$started in
        True,*) state=ready ;;
        *false* | *'<none>') state=down ;;
        *) state=unready ;;
        esac
        "$@"
    done <<END
$pods
END
}

# Notes what a pod means for the replacement of the other pods.
inspect() {
    [ "$deleted" != '<none>' ] || present=$((present + 1))
    [ "$revision" = "$wanted" ] || outdated=$((outdated + 1))
    [ "$state" != ready ] || [ "$deleted" != '<none>' ] || return 0

    awaited="$awaited $pod"
    [ "$revision" = "$wanted" ] || return 0
    [ "$state" != down ] || new_pod_is_down=true
    if [ -z "$first_new_unready" ] || [ "$created" \< "$first_new_unready" ]; then
        first_new_unready=$created
    fi
}

# Chooses the pod if it is the first outdated one in the given state that is safe to replace.
consider() {
    [ -z "$chosen" ] && [ "$state" = "$1" ] && [ "$revision" != "$wanted" ] || return 0

    # This pod has worked while a new one did not, so its settings are the better bet.
    if [ -n "$first_new_unready" ] && [ "$since" \> "$first_new_unready" ]; then return; fi
    if [ "$state" = unready ] && $new_pod_is_down; then return; fi
    if [ "$state" = ready ] && [ -n "$awaited" ]; then return; fi

    chosen=$pod
    chosen_state=$state
    chosen_version=$version
}

# Removes the chosen pod, unless it has changed since it was read. The StatefulSet creates it again.
replace() {
    url=/api/v1/namespaces/$namespace/pods/$chosen
    options='{"preconditions": {"resourceVersion": "'$chosen_version'"}}'

    if [ "$chosen_state" = ready ]; then
        echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'"$chosen"'"}, "deleteOptions": '"$options}" |
            kubectl create --raw "$url/eviction" -f -
    else
        # The budget refuses every eviction once two pods are unready. With `AlwaysAllow`, it would
        # also let a drain take all pods during a short loss of the quorum.
        echo "$options" | kubectl delete --raw "$url" -f -
    fi
}

while true; do
    read_statefulset
    if [ "$observed" != "$generation" ]; then
        report "waiting for Kubernetes to process the change"
        sleep 1
        continue
    fi
    [ "$replicas" != 0 ] || exit 0

    read_pods
    present=0 outdated=0 awaited='' first_new_unready='' new_pod_is_down=false
    for_each_pod inspect
    if [ "$present" = "$replicas" ] && [ "$outdated" = 0 ] && [ -z "$awaited" ]; then exit 0; fi

    # A pod that is terminating or missing is being replaced already.
    chosen=
    if [ "$present" = "$replicas" ]; then
        for candidates in down unready ready; do for_each_pod consider $candidates; done
    fi

    if [ -z "$chosen" ]; then
        report "$outdated of $replicas pods are outdated; waiting for${awaited:- a missing pod}"
    elif error=$(replace 2>&1); then
        report "replacing $chosen, which is $chosen_state"
    else
        report "cannot replace $chosen yet: $error"
    fi
    sleep 2
done
