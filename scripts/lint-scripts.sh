#!/usr/bin/env bash
# Runs the linters for shell, Python and Go on every such file that unlinted.txt does not list, and
# the type checker on the Python files that are not tests. Installs missing tools into DIRECTORY.
#
#   usage: lint-scripts.sh DIRECTORY
set -euo pipefail

directory=$1

# Makes PROGRAM available, from PACKAGE unless it is in the path.
need() {
    scripts/need-conda.sh "$directory/$1" "$1" "$2"
    PATH=$PATH:$directory/$1/bin
}

shell=() python=() python_source=() go=()
while IFS= read -r -d '' file; do
    if [ ! -f "$file" ] || grep -qxF -e "$file" scripts/unlinted.txt; then
        continue
    fi

    # A program may have no extension. Its first line names its language.
    kind=$file
    if [ -x "$file" ]; then
        kind="$file $(head -n 1 "$file")"
    fi

    case $kind in
    *.sh | *' #!'*sh) shell+=("$file") ;;
    *.py | *' #!'*python*)
        python+=("$file")
        [[ /$file == */tests/* ]] || python_source+=("$file")
        ;;
    *.go) go+=("$file") ;;
    esac
done < <(git ls-files -z --cached --others --exclude-standard)

need shellcheck 'shellcheck=0.11'
shellcheck --external-sources "${shell[@]}"

need ruff 'ruff=0.16'
ruff check --no-cache "${python[@]}"

if [ ${#python_source[@]} != 0 ]; then
    need mypy 'mypy=2.3'
    mypy --strict --python-version 3.10 --follow-imports silent --cache-dir "$directory/mypy-cache" "${python_source[@]}"
fi

for file in "${go[@]}"; do
    gofmt -d "$file"

    # The harness for etcd's client tests is in no module. `make etcd-suite` vets it.
    [[ $file == tests/etcd/suite/* ]] || go vet -C "$(dirname "$file")"
done
