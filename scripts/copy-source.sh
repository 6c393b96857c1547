#!/usr/bin/env bash
# Replaces DIRECTORY with a copy of the source, uncommitted changes included.
#
#   usage: copy-source.sh DIRECTORY
set -euo pipefail

rm -rf "$1"
mkdir -p "$1"
git ls-files --cached --others --exclude-standard | tar --ignore-failed-read -cf - -T - | tar -xf - -C "$1"
