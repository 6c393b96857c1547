#!/usr/bin/env bash
# Prints the commit of a version in releases.txt, or of any git revision. The default is the newest release.
#
#   usage: release-commit.sh [VERSION|REVISION]
set -euo pipefail

listed=$(awk -v wanted="${1-}" '!/^#/ && (wanted == "" || wanted == $1) { commit = $2 } END { print commit }' "$(dirname "$0")/releases.txt")
revision=${listed:-$1}

git rev-parse --quiet --verify --short=12 "$revision^{commit}" || {
    echo "Unknown git revision: $revision. If this clone is shallow, fetch the full history." >&2
    exit 1
}
