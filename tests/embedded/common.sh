# shellcheck shell=bash
# What the tests here share: four machines, which are network namespaces, with a secret and a token.
# A test runs outside of them, in a scratch directory.
# shellcheck disable=SC2034

findings=$PWD/docs/findings.md
scratch=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$scratch"' EXIT
cd "$scratch" || exit
export AXON_CONTEXTS_FILE=$scratch/contexts.json NO_COLOR=1

# Runs a command, and checks that it succeeds and prints TEXT.
#   usage: expect TEXT COMMAND...
expect() {
    local text=$1 printed
    shift
    echo "$*" | tee -a ran
    if ! printed=$(timeout 120 "$@" 2>&1 </dev/null) || [[ $printed != *"$text"* ]]; then
        printf 'FAILED: expected "%s", but got:\n%s\n' "$text" "$printed"
        tail -n 20 ./*.log
        exit 1
    fi
}

# Repeats a command until it prints TEXT.
eventually() {
    for _ in $(seq 300); do
        [[ $("${@:2}" 2>&1) != *"$1"* ]] || break
        sleep 0.2
    done
    expect "$@"
}

# The machines orders-1 to orders-4 on one bridge.
mount -t tmpfs none /run
ip link set lo up
ip link add bridge type bridge
ip address add 10.77.0.254/24 dev bridge
ip link set bridge up
echo '127.0.0.1 localhost' >hosts
for number in 1 2 3 4; do
    host=orders-$number
    ip netns add "$host"
    ip link add "$host" type veth peer name eth0 netns "$host"
    ip link set "$host" master bridge up
    ip -n "$host" address add "10.77.0.$number/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
    echo "10.77.0.$number $host" >>hosts
done
mount --bind hosts /etc/hosts

umask 077
openssl rand -hex 32 >secret
openssl rand -hex 32 >token
members=orders-1:9001,orders-2:9001,orders-3:9001
declare -A pids
