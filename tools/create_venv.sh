#!/usr/bin/env bash
# Usage: create_venv.sh PYTHON DIRECTORY LOCK_FILE
#
# Checks the requirements of the build, and creates a virtual environment with the locked version of uv.
set -euo pipefail
python=$1 venv=$2 lock=$3

fail() {
    echo "$1" >&2
    exit 1
}

"$python" -c 'import sys; sys.exit(sys.version_info < (3, 10))' ||
    fail "Python 3.10 or newer is needed; name one: make setup PYTHON=python3.12"
command -v cargo >/dev/null || fail "Rust is needed: install it from https://rustup.rs"
command -v cc >/dev/null || fail "a C compiler is needed: apt-get install build-essential"

# An interrupted run may have left a part of pip or uv behind.
"$venv/bin/uv" --version >/dev/null 2>&1 || {
    rm -rf "$venv"/lib/python*/site-packages/{pip,uv}{,-[0-9]*}
    "$python" -m venv "$venv"
}
pip=("$venv/bin/python" -m pip --disable-pip-version-check)
sed -n '/^uv==/,/[^\\]$/p' "$lock" >"$venv/uv.txt"
"${pip[@]}" install --quiet --require-hashes --requirement "$venv/uv.txt"

# uv does not read pip's configuration, so pass on a package mirror. The environment's setting is listed first.
"${pip[@]}" config list | awk -F"'" '/\.index-url=/ && !found++ { print "--default-index", $2 }' >"$venv/.uv-options"
