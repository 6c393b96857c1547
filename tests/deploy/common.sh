# Shared by the tests of deployments. Each runs in namespaces of its own, so that its processes, mounts and network end with it.
set -euo pipefail
[ $$ = 1 ] || exec unshare --mount --net --pid --kill-child --mount-proc "$0" "$@"

source=$PWD
target=$1
work=$(mktemp -d -p "$target")
mount -t tmpfs none /run
ip link set lo up
ip link add lan up type bridge
ip address add 10.0.0.254/24 dev lan
ip address add fd00::254/64 dev lan nodad
export HOME=$work PATH=$target/release/dist/bin:$PATH
cd "$work"
echo "The files of this run are in $work, unless it succeeds."

# Creates the network namespace hostN with one address: 10.0.0.N and IPv6 disabled, or fd00::N.
#
#   usage: add_host N [ipv4|ipv6]
add_host() {
    ip netns add "host$1"
    ip link add "host$1" up master lan type veth peer name eth0 netns "host$1"
    ip -n "host$1" link set eth0 up
    ip -n "host$1" link set lo up

    if [ "${2:-ipv4}" = ipv6 ]; then
        ip -n "host$1" address add "fd00::$1/64" dev eth0 nodad
    else
        ip netns exec "host$1" sysctl -q net.ipv6.conf.all.disable_ipv6=1
        ip -n "host$1" address add "10.0.0.$1/24" dev eth0
    fi
}

# Repeats a command until it succeeds, for two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" >last.log 2>&1; do
        ((SECONDS < deadline)) || { echo "FAILED: $*" && cat last.log && exit 1; }
        sleep 0.3
    done
}

# Succeeds if the command after the pattern prints it.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    grep -q -- "$1" <<<"$output" || { echo "no '$1' in: $output" && false; }
}

# Prints the Nth code block in a language below a heading of the manual.
#
#   usage: documented HEADING N [LANGUAGE PAGE]     (by default, `bash` in docs/deployment.md)
documented() {
    awk -v heading="## $1" -v wanted="$2" -v language="${3:-bash}" '
        /^## / { here = $0 == heading }
        /^```/ { inside = here && $0 == "```" language && ++count == wanted; next }
        inside' "$source/docs/${4:-deployment.md}" | grep .
}

# Puts keys until `check_writes`, and notes how many milliseconds each took.
start_writes() {
    rm -f stop writes
    writers=()
    for writer in a b c d; do
        for ((number = 0; ; number++)); do
            [ ! -e stop ] || break
            begun=${EPOCHREALTIME/./}
            axon put "load/$writer$number" x 2>>writer.log
            echo "load/$writer$number $(((${EPOCHREALTIME/./} - begun) / 1000))" >>writes
            sleep 0.05
        done &
        writers+=($!)
    done
}

# Checks that no put has failed, is lost, or took longer than the given milliseconds.
check_writes() {
    touch stop
    for writer in "${writers[@]}"; do wait "$writer"; done
    diff <(cut -d ' ' -f 1 writes | sort) <(axon ls -r load/ | sort)
    longest=$(cut -d ' ' -f 2 writes | sort -n | tail -1)
    echo "0 of $(wc -l <writes) puts failed or were lost; the longest took $longest ms"
    ((longest <= $1))
}

# Prints the ids of all descendants of a process.
descendants() {
    local child
    for child in $(pgrep -P "$1"); do
        echo "$child"
        descendants "$child"
    done
}

# Kills what this test has started. That includes orphans, because the test is the init process of its namespace.
kill_descendants() {
    kill -KILL $(descendants $$) 2>/dev/null || true
}

succeed() {
    kill_descendants
    wait 2>/dev/null
    rm -rf --one-file-system "$work"
    echo "ok: $1"
}
