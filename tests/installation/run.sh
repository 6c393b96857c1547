#!/usr/bin/env bash
# Installs Axon as users do, outside the checkout, and runs it with the source removed. Needs the
# crates of `make package`. Only the programs from the git URL are optimized, which takes long.
#
#   usage: run.sh TARGET
set -euo pipefail

target=$1
repository=$PWD
scratch=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$scratch"' EXIT
unset DASHBOARD_PAGES

fail() {
    echo "FAILED: $1" >&2
    exit 1
}

export CARGO_TARGET_DIR=$target/installation
# Cargo names its copies of a repository after the last part of the URL.
name=axon-installation-test
git_cache=${CARGO_HOME:-$HOME/.cargo}/git
rm -rf "$git_cache"/*/$name-*

scripts/copy-source.sh "$scratch/$name"
cd "$scratch"
git -C $name init --quiet
git -C $name add --all
git -C $name -c user.name=test -c user.email=test@example.com commit --quiet --message test
url=file://$scratch/$name

# Runs Cargo, and fails if it warns of anything but this script's own PATH and patches.
build() {
    cargo "$@" >build.log 2>&1 || fail "cargo $*: $(tail -n 40 build.log)"
    if grep '^warning' build.log | grep -Ev 'be sure to add|^warning: patch '; then fail "cargo $* has warned"; fi
}

# Puts and gets a key with the `axon` in BIN, and loads the dashboard at the path UI with its files.
#   usage: check BIN ADDRESS UI
check() {
    local axon=$1/axon address=$2 ui=$3 page file
    for _ in $(seq 300); do
        "$axon" -e "$address" put greeting hello >/dev/null 2>&1 && break
        sleep 0.2
    done
    [ "$("$axon" -e "$address" get greeting)" = hello ] || fail "$address does not serve keys"

    page=$(curl --silent --fail --retry 30 --retry-all-errors --retry-delay 1 "$ui/")
    [[ $page == *_app/immutable* ]] || fail "$ui has no dashboard: $page"
    for file in $(grep -o '_app/immutable/[^"]*' <<<"$page"); do
        curl --silent --fail "$ui/$file" >>files || fail "$ui lacks $file"
    done

    # Tailwind emits only the classes that it finds in the source.
    grep -qF '.text-ink-3' files || fail "the styles of $ui are incomplete"
    rm files
}

# Runs a cluster with the LAUNCHER in BIN, whose nodes are processes of SERVER, in an empty directory.
#   usage: check_programs BIN SERVER LAUNCHER...
check_programs() {
    grep -q _rjem_malloc_conf "$1/$2" || fail "$1/$2 lacks jemalloc"
    cd "$(mktemp -d -p "$scratch")"

    "$1/$3" "${@:4}" --data-dir data --nodes 1 --base-port 29400 --listen 127.0.0.1:29380 >launcher.log 2>&1 &
    check "$1" 127.0.0.1:29400 http://127.0.0.1:29380
    check "$1" 127.0.0.1:29400 http://127.0.0.1:29400/ui
    kill $!
    wait $! || true
    cd "$scratch"
}

# A PATH on which npm and node fail as if they were missing.
mkdir without-node
for program in $(compgen -c | sort -u | grep -Evx 'node|nodejs|npm|npx'); do
    path=$(type -P "$program") && ln -s "$path" "without-node/$program"
done

echo '# Without Node.js, a build from source fails, and names the feature.'
if PATH=$scratch/without-node cargo check --manifest-path $name/axon-dashboard/Cargo.toml 2>build.log; then
    fail 'the build succeeded'
fi
grep -q 'feature `dashboard`' build.log || fail "$(tail build.log)"

echo '# From a git URL.'
line=$(grep '^cargo install' "$repository/README.md")
read -ra words <<<"${line/URL/$url}"
began=$SECONDS
(unset CARGO_TARGET_DIR && CARGO_INSTALL_ROOT=$scratch/git build "${words[@]:1}")
echo "The README's line has taken $((SECONDS - began)) s."

twice=$(grep '^ *Compiling' build.log | sort | uniq -d)
[ -z "$twice" ] || fail "crates were compiled more than once: $twice"
[ "$(ls git/bin)" = axon ] || fail "the installed programs are: $(ls git/bin)"

echo '# A service with a git dependency.'
cp -r "$repository/tests/installation/service" .
cat >service/Cargo.toml <<END
[package]
name = "service"
edition = "2024"

[dependencies]
axon-core = { git = "$url" }
axon-server = { git = "$url", default-features = false, features = ["dashboard"] }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
END
build install --debug --root git --path service

for checkout in "$git_cache"/checkouts/$name-*/*; do
    changes=$(git -C "$checkout" status --porcelain --ignored | grep -v '\.cargo-ok' || true)
    [ -z "$changes" ] || fail "the build has written into Cargo's checkout: $changes"
done

echo '# From packaged crates, without Node.js.'
mkdir crates
for crate in "$target"/package/axon-*.crate; do tar -xf "$crate" -C crates; done
patches=()
for package in axon-core axon-dashboard axon-server axon-launcher; do
    patches+=(--config "patch.crates-io.$package.path='$(echo "$scratch/crates/$package"-[0-9]*)'")
done
for package in axon-server axon-launcher axon-cli; do
    PATH=$scratch/without-node build install --debug --root packaged "${patches[@]}" --path crates/$package-[0-9]*
done

echo '# The programs work without the source and the build.'
rm -rf $name service crates "$git_cache"/*/$name-* "$CARGO_TARGET_DIR"/*/build/axon-dashboard-*
check_programs "$scratch/git/bin" axon axon launch
check_programs "$scratch/packaged/bin" axon-server axon-launcher
git/bin/service 127.0.0.1:29400 &
check git/bin 127.0.0.1:29400 http://127.0.0.1:29400/ui
echo 'All installations work.'
