#!/usr/bin/env bash
# Checks for programs that tests need. Root installs the missing Debian packages; anybody else gets their names and
# status 1.
#
#   usage: need.sh PROGRAM[=PACKAGE]...     (a PROGRAM may be a path)
set -euo pipefail

missing=""
for need in "$@"; do
    command -v "${need%=*}" >/dev/null || [ -e "${need%=*}" ] || missing+=" ${need#*=}"
done
[ -n "$missing" ] || exit 0

if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    echo "Some tests need these Debian packages, or their equivalents:$missing" >&2
    exit 1
fi
echo "Installing$missing"
apt-get update -qq
# shellcheck disable=SC2086 # one word for each package
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
