# shellcheck shell=bash
# Shared by the tests that run containers: the images, DNS, and a container runtime. The test's second argument is Axon's image, which
# `buildah push` has written as a docker archive.
. tests/deploy/common.sh

mkdir -p layers images/axon
tar -xf "$2" -C layers
jq -r '.[0].Layers[]' layers/manifest.json | xargs -I % tar -xf layers/% -C images/axon
jq .config "layers/$(jq -r '.[0].Config' layers/manifest.json)" >images/axon.json

# Debian's static BusyBox and conda-forge's kubectl stand in for the images of those names.
install -D "$(command -v busybox)" images/busybox/bin/busybox
install -D "$(command -v kubectl)" images/kubectl/usr/local/bin/kubectl
for library in $(ldd images/kubectl/usr/local/bin/kubectl 2>/dev/null | grep -o '/[^ ]*\.so[^ ]*'); do
    cp -L --parents "$library" images/kubectl
done
echo '{"Env": ["PATH=/usr/local/bin:/bin"]}' | tee images/busybox.json >images/kubectl.json

for root in images/*/; do
    mkdir -p "$root"/{proc,dev,etc/axon,run/secrets,var/run/secrets/kubernetes.io/serviceaccount,work,archive,data}
    touch "$root"/{etc/hosts,dev/null}
done
install -d -m 777 shared-archive
echo 127.0.0.1 localhost >hosts
mount --bind hosts /etc/hosts
cp -R "$source/deploy" .

# Adds a name to DNS, or changes its address.
publish() (
    flock 9
    grep -v " $1\$" hosts >hosts.new
    printf '%-15s %s\n' "$2" "$1" >>hosts.new

    # One write and no truncation, or a concurrent lookup would find an empty file. With padded addresses, the file never shrinks.
    dd if=hosts.new of=hosts bs=1M conv=notrunc status=none
) 9>hosts.lock

# Replaces this shell with a container.
#
#   usage: contain NETWORK_NAMESPACE ROOT UID:GID "DIRECTORY:MOUNT_POINT ..." "VARIABLE=VALUE ..." COMMAND...
contain() {
    # shellcheck disable=SC2016,SC2086 # The inner shell expands the script, and each variable is one word.
    exec ip netns exec "$1" bash -ec '
        mount --bind -o ro "$0" "$0"
        for mount in /proc:/proc /dev/null:/dev/null hosts:/etc/hosts shared-archive:/archive $1; do
            mount --bind "${mount%:*}" "$0${mount#*:}"
        done
        exec "${@:2}"' "$2" "$4" env -i $5 /usr/bin/setpriv --no-new-privs /usr/sbin/chroot --userspec="$3" "$2" "${@:6}"
}
