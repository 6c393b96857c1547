#!/usr/bin/env bash
# Boots three Debian machines with systemd, and installs a cluster with the commands of docs/deployment.md. Under load, it kills and
# freezes a node, upgrades, goes back, upgrades again and finishes.
#
#   usage: package.sh TARGET NEWER_SERVER     (a program with the next cluster version)
. tests/deploy/common.sh

declare -a init
on() { nsenter --target "${init[$1]}" --all env -i PATH=/usr/sbin:/usr/bin HOME=/root bash -ec "cd; $2"; }
ready() { eventually on "$1" "systemctl is-active axon && systemctl show axon | grep -x StatusText=ready"; }
leader() { axon status --json | jq -r '.leader.name[-1:]'; }

# Prints the directory of this script's control group in one hierarchy, if that is mounted.
#
#   usage: own_group NAME_IN_PROC FINDMNT_FILTER...
own_group() {
    local mount root path
    read -r mount root < <(findmnt -fnlo TARGET,FSROOT "${@:2}") || return 0
    path=$(sed -n "s/^[0-9]*:$1://p" /proc/self/cgroup)
    echo "$mount${path#"${root%/}"}"
}

# Each systemd needs a control group of its own. They are below this script's, so that its limits apply to them, and
# whoever stops that group stops them too.
mapfile -t groups < <(own_group '' -t cgroup2; own_group name=systemd -t cgroup -O name=systemd)
groups=("${groups[@]/%//axon-${work##*.}}")
trap 'kill_descendants; sleep 1; find "${groups[@]}" -type d -delete' EXIT

# The next release: the same package with the newer program.
cp "$target"/dist/*.deb old.deb
dpkg-deb --raw-extract old.deb newer
strip -o newer/usr/bin/axon-server "$2"
sed -i 's/^Version: .*/Version: 99.0/' newer/DEBIAN/control
dpkg-deb -Znone --build newer new.deb >/dev/null

(eval "$(documented Debian 1)")
for n in 1 2 3; do
    add_host $n
    cp -a "$target/debian-root" machine$n
    cp secret token "$target"/dist/*.deb old.deb new.deb machine$n/root
    (
        for group in "${groups[@]}"; do mkdir -p "$group/$n" && echo 0 >"$group/$n/cgroup.procs"; done
        exec systemd-nspawn --boot -D machine$n --register=no --keep-unit --link-journal=no --network-namespace-path=/run/netns/host$n
    ) </dev/null >machine$n.log 2>&1 &
    eventually pgrep -P $! -x systemd
    init[n]=$(<last.log)
    eventually on $n "systemctl is-active multi-user.target"
    on $n "$(documented Debian 2 | sed "/^name\|^listen/s/1\([\":]\)/$n\1/")" >>install.log 2>&1
done
eventually prints create-cluster on 1 "journalctl -u axon"
on 1 "$(documented Debian 3)"
for n in 1 2 3; do ready $n; done
on 1 "$(documented Debian 4)"
on 1 "systemd-analyze security --threshold=29 axon | tail -1"

export AXON_ENDPOINTS=10.0.0.1:9000,10.0.0.2:9000,10.0.0.3:9000 AXON_CA=machine1/root/ca.pem AXON_TOKEN=$(<token)
start_writes
# A frozen process is restarted by the watchdog.
for signal in KILL STOP; do
    n=$(leader)
    pid=$(on "$n" "systemctl show axon -P MainPID")
    on "$n" "systemctl kill --signal=$signal axon"
    eventually on "$n" "! kill -0 $pid"
    ready "$n"
done

switch() {
    for n in "${@:2}"; do
        on "$n" "dpkg -i $1.deb && systemctl restart axon" >>install.log 2>&1
        ready "$n"
    done
}
version=$(axon upgrade status --json | jq -e .current)
next=$((version + 1))
switch new 1 2
eventually prints "axon3 supports only cluster version $version" axon upgrade finish --yes
switch new 3
eventually prints "raise it to $next" axon upgrade status
switch old 1 2 3
eventually prints "version $version: there is nothing to finish" axon upgrade status
switch new 1 2 3
eventually prints "raise it to $next" axon upgrade status
prints "the cluster version is $next" axon upgrade finish --yes

on 3 "dpkg -i old.deb && systemctl restart axon" >>install.log 2>&1 || true
eventually prints "use a newer version" on 3 "journalctl -u axon"
switch new 3
check_writes 2500

on 3 "dpkg --purge axon >/dev/null 2>&1; test -e /var/lib/axon/identity; ! systemctl is-active --quiet axon"
succeed "installed, restarted, upgraded, went back and finished"
