#!/usr/bin/env bash
# Installs packages from conda-forge into DIRECTORY, unless PROGRAM is there or in the path.
#
#   usage: need-conda.sh DIRECTORY PROGRAM PACKAGE...
set -euo pipefail

directory=$1
program=$2
shift 2

PATH=$PATH:$directory/bin
command -v "$program" >/dev/null || micromamba create -qy -p "$directory" -c conda-forge "$@"
