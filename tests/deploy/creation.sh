#!/usr/bin/env bash
# Checks that `helm install` or the documented command creates the cluster, and that nothing else does.
#
#   usage: creation.sh TARGET IMAGE_TAR
. tests/deploy/kubernetes.sh

cluster_id() { axon status --json | jq -er .cluster_id; }

# Checks that the pods run, and still have no cluster when they have had the time to create one.
check_waiting() {
    local name
    for name in axon-{0,1,2}; do eventually prints true pod "$name" '.status.containerStatuses[0].started'; done
    sleep 10
    readiness_is False axon-{0,1,2} >/dev/null || { echo "FAILED: $1 created a cluster" && exit 1; }
    prints "No resources" kubectl get jobs
}

start_kubernetes

# Helm runs the hooks of an installation only after it has waited.
helm install axon deploy/helm --atomic --timeout 2m >/dev/null
rolled_out axon >/dev/null
connect
axon put kept yes 2>/dev/null
first=$(cluster_id)

uninstall axon
helm install axon deploy/helm --wait --timeout 2m >/dev/null
[ "$(cluster_id)" = "$first" ]
prints yes axon get kept

crash axon-{0,1,2}
rm -r volumes/*/*
repair
check_waiting "a restart"
upgrade --set resources.requests.cpu=2
eventually prints '^3$' kubectl get statefulset axon -o 'jsonpath={.status.updatedReplicas}'
check_waiting "an upgrade"
helm rollback axon 1 >/dev/null
check_waiting "a rollback"

eval "$(documented Kubernetes 2)" >/dev/null
eventually rolled_out axon
[ "$(cluster_id)" != "$first" ]
uninstall axon
rm -r volumes/*

helm install axon deploy/helm --set-string expectedClusterId="$first" >/dev/null
check_waiting "an installation with an expected id"
uninstall axon

# A tool that only renders the chart, and applies all of it at each run.
render() { helm template axon deploy/helm --set existingSecret=axon "$@" | kubectl apply -f - >/dev/null; }
prints "set existingSecret" helm template axon deploy/helm
render
check_waiting "a rendered chart"
eval "$(documented Kubernetes 2)" >/dev/null
eventually rolled_out axon

watch_disruptions app.kubernetes.io/name=axon
touch "down/$(pod axon-0 .metadata.uid)"
eventually readiness_is False axon-0
render --set resources.requests.cpu=2
eventually rolled_out axon
check_disruptions
succeed "only an installation or the documented command created a cluster, and a rendered chart rolled out a change"
