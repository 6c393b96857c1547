#!/usr/bin/env bash
# Packs built programs into TARGET/dist: an archive, a Debian package, and their checksums. `make dist` runs it.
#
#   usage: deploy/dist.sh TARGET
set -euo pipefail
umask 022

target=$1
stage=$target/release/dist
share=$stage/share
version=$("$target/lto/axon" --version | cut -d ' ' -f 2)
name=axon-$version-$(uname -m)-linux

# Prints the help of a command and of all below it, each as a section of a manual page.
sections() {
    local help
    help=$(PATH=$stage/bin COLUMNS=72 "$@" --help)
    printf '.SH "%s"\n.nf\n%s\n.fi\n' "$*" "$(sed 's/\\/\\e/g; s/-/\\-/g; s/^/\\\&/' <<<"$help")"
    for command in $(sed -n '/^Commands:/,/^$/s/^  \([a-z][a-z-]*\).*/\1/p' <<<"$help"); do
        [ "$command" = help ] || sections "$@" "$command"
    done
}

PATH=$PATH:$target/tools/bin
command -v cargo-deb >/dev/null || cargo install --locked cargo-deb@3.8.0 --root "$target/tools"

rm -rf "$stage" "$target/dist"
mkdir -p "$target/dist" "$stage/bin" "$share"/{man/man1,doc/axon,bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
for program in axon axon-server axon-launcher; do
    strip -o "$stage/bin/$program" "$target/lto/$program"
done
"$stage/bin/axon" man "$share/man/man1"
gzip -9n "$share"/man/man1/*.1
for program in axon-server axon-launcher; do
    summary=$("$stage/bin/$program" --help | sed -n 1p)
    { printf '.TH %s 1 "" "Axon %s"\n.SH NAME\n%s \\- %s\n' "${program^^}" "$version" "$program" "$summary"; sections "$program"; } |
        gzip -9n >"$share/man/man1/$program.1.gz"
done
"$stage/bin/axon" completion bash >"$share/bash-completion/completions/axon"
"$stage/bin/axon" completion zsh >"$share/zsh/vendor-completions/_axon"
"$stage/bin/axon" completion fish >"$share/fish/vendor_completions.d/axon.fish"
git ls-files ":(glob)*.md" "LICENSE-*" docs deploy examples | xargs cp --parents -t "$share/doc/axon"

tar -czf "$target/dist/$name.tar.gz" -C "$stage" --owner=0 --group=0 --transform "s,^,$name/," bin share
CARGO_TARGET_DIR=$target cargo deb -p axon-server --no-build --no-strip --output "$target/dist/"
cd "$target/dist"
sha256sum axon* >SHA256SUMS
