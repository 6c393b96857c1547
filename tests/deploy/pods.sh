#!/usr/bin/env bash
# Installs the chart in a real Kubernetes control plane, with the commands of docs/deployment.md. A second release has the values for
# clients of etcd, and only IPv6.
#
#   usage: pods.sh TARGET IMAGE_TAR
. tests/deploy/kubernetes.sh

start_kubernetes
eval "$(documented Kubernetes 1)" >/dev/null
rolled_out axon >/dev/null
# A kernel without IPv6 could not listen on [::].
prints 0.0.0.0:9000 ip netns exec "$(<pods/axon-0/host)" ss -ltn
connect
curl -fsS --noproxy '*' --cacert ca.pem --resolve "axon.default.svc:9000:$(pod axon-1 .status.podIP)" \
    https://axon.default.svc:9000/readyz >/dev/null

start_writes
eval "$(documented Kubernetes 4)" >/dev/null
eventually rolled_out axon
eventually prints "3 of 3 voters up, 1 standing by" axon status
prints "fewer replicas than voters" upgrade --set replicas=2
eval "$(documented Kubernetes 5)" >/dev/null
eventually rolled_out axon
eventually prints "Healthy" axon doctor

# A lost volume, and then an archive: here in a directory that all pods share.
crash axon-1
rm -r volumes/data-axon-1/*
repair
eventually readiness_is True axon-1
kubectl create secret generic key --from-literal="archive.key=$(openssl rand -hex 32)" >/dev/null
archive=(--set 'archive.url=/archive,archive.keySecret=key,extraArgs={--archive-local}')
upgrade --wait "${archive[@]}" --set-string expectedClusterId="$(axon status --json | jq -r .cluster_id)"
prints --expected-cluster-id kubectl get pod axon-0 -o yaml
axon backup status --wait 1m >/dev/null
check_writes 10000

# All pods crash, and return at new addresses.
crash axon-{0,1,2}
kubectl delete pod axon-{0,1,2} >/dev/null
repair
eventually axon get load/a0

# A new installation keeps the cluster of the volumes and the archive.
uninstall axon
helm install axon deploy/helm "${archive[@]}" >/dev/null
axon get load/a0 >/dev/null
uninstall axon

# A second release replaces an etcd, in a network with IPv6 only. The variables of the first release must not apply to it.
echo ipv6 >family
unset AXON_ENDPOINTS AXON_CA AXON_TOKEN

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
    local port_name
    read -r port port_name <<<"$(kubectl get service store -o 'jsonpath={.spec.ports[0].port} {.spec.ports[0].targetPort}')"
    [ "$port" = "$(pod store-0 ".spec.containers[0].ports[] | select(.name == \"$port_name\").containerPort")" ]
    publish store.default.svc "$(pod store-0 .status.podIP)"
}

certify client-ca
certify root -CA client-ca.pem -CAkey client-ca.key -addext basicConstraints=CA:false
certify unknown-user -CA client-ca.pem -CAkey client-ca.key -addext basicConstraints=CA:false
mkdir forged
(cd forged && certify root -addext basicConstraints=CA:false)
ip address add fd00:1::254/128 dev lan nodad
openssl rand -hex 16 >password

eval "$(documented Kubernetes 6)" >/dev/null
(eval "$(documented Kubernetes 3 | sed 's/secret axon/secret store/')")
bearer=(--oauth2-bearer "$(<token)")
route_service
[ "$port" = 2379 ]
prints "3 of 3 voters up" axon status -e store.default.svc:2379 --ca ca.pem --token-file token
prints "must use https" ask http "${bearer[@]}"
prints "status 401" ask https --cert root.pem --key root.key

# Clients without TLS, from one of the networks and from another one.
eval "$(documented Kubernetes 7)" >/dev/null
eventually rolled_out store
route_service
prints "status 200" ask http "${bearer[@]}"
prints "status 401" ask http
ip -n "$(<pods/store-0/host)" route add default via fd00::254
prints "must use https" ask http "${bearer[@]}" --interface fd00:1::254

# Client certificates. The probes have none.
eval "$(documented Kubernetes 8)" >/dev/null
eventually rolled_out store
route_service
prints "status 200" ask https --cert root.pem --key root.key
prints "status 000" ask https --cert forged/root.pem --key forged/root.key
prints "certificate is required" ask https "${bearer[@]}"

helm upgrade store deploy/helm --reuse-values --set clientAuth=optional >/dev/null
eventually rolled_out store
route_service
prints "status 200" ask https "${bearer[@]}"
prints "status 401" ask https

# The first user.
eval "$(documented Kubernetes 9)" >/dev/null
export AXON_ENDPOINTS=store.default.svc:2379 AXON_CA=$work/ca.pem
axon login --user root --password-file password >/dev/null
prints "read \*, write \*, operator, admin" axon whoami
prints '"user":"root"' ask https --cert root.pem --key root.key
prints "status 401" ask https --cert unknown-user.pem --key unknown-user.key
{ helm get all store && kubectl get pods -o json; } >release.log
grep -F -f password pods/store-*/log release.log && echo "FAILED: the password has leaked" && exit 1

# An upgrade neither resets that user's password, nor creates the user again.
AXON_TOKEN=$(<token)
export AXON_TOKEN
openssl rand -hex 16 >new-password
axon user set root --password-file new-password
helm upgrade store deploy/helm --reuse-values >/dev/null
axon login --user root --password-file new-password >/dev/null
axon user add ada --roles admin --password-file new-password
axon user rm root --yes
helm upgrade store deploy/helm --reuse-values >/dev/null
[ "$(axon user ls --json | jq -r '.users[].name')" = ada ]

# At an installation, the job waits for the service. The volumes have the role but no user, as after an interrupted job.
axon auth disable --yes
axon user rm ada --yes
helm get values store -o yaml >values.yaml
uninstall store
rm -r pods/store-admin-*
helm install store deploy/helm -f values.yaml >/dev/null &
installation=$!
eventually sh -c 'grep error pods/store-admin-*/log'
route_service
wait $installation
axon login --user root --password-file password >/dev/null

# A running cluster moves to another port.
helm upgrade store deploy/helm --reuse-values --wait --set port=9000,admin.name=,admin.passwordSecret= >/dev/null
route_service
eventually prints "3 of 3 voters up" axon status -e store.default.svc:9000
succeed "the pods started, moved, scaled up and down, archived, and served each kind of client over IPv6"
