#!/usr/bin/env bash
# Runs the services of the Compose file, with the commands of docs/deployment.md. This script takes the place of Docker.
#
#   usage: compose.sh TARGET IMAGE_TAR
. tests/deploy/containers.sh

# usage: service NAME JQ_FILTER
service() { jq -r ".services.$1 | $2" compose.json; }

# Runs a command in the container of a service.
#
#   usage: in_service NAME COMMAND...
in_service() (
    contain "host${1#axon}" images/axon "$(jq -r .User images/axon.json)" "$1:$(service "$1" '.volumes[0].target') secrets:/run/secrets" \
        "$(jq -r '.Env[]' images/axon.json) $(service "$1" '.environment | to_entries[] | "\(.key)=\(.value)"')" "${@:2}"
)

# shellcheck disable=SC2317 # The documented command calls this.
docker() {
    [ "${*:1:4}" = "compose -f deploy/compose.yaml exec" ]
    in_service "${@:5}"
}

(eval "$(documented Containers 1)")
mkdir secrets
cp -p deploy/{secret,token} secrets
docker-compose -f deploy/compose.yaml config --format json >compose.json

for n in 1 2 3; do
    add_host $n
    publish axon$n 10.0.0.$n
    cp -a "images/axon$(service axon$n '.volumes[0].target')" axon$n
    mapfile -t command < <(jq -r '.Entrypoint[]' images/axon.json && service axon$n '.command[]')
    in_service axon$n "${command[@]}" >axon$n.log 2>&1 &
done

eventually grep create-cluster axon1.log
eval "$(documented Containers 2)" >/dev/null
axon-server ca --secret-file deploy/secret >ca.pem
eventually prints "3 of 3 voters up" axon status -e axon1:9000 --ca ca.pem --token-file deploy/token
succeed "the services of Compose started, and the documented command created their cluster"
