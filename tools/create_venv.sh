#!/usr/bin/env bash
# Usage: create_venv.sh PYTHON DIRECTORY LOCK_FILE
#
# Checks the requirements of the build, and creates a virtual environment with the locked version of pip.
set -euo pipefail
python=$1 venv=$2 lock=$3

fail() {
    echo "$1" >&2
    exit 1
}

"$python" -c 'import sys; sys.exit(sys.version_info < (3, 15))' ||
    fail "Python 3.15 or newer is needed; name one: make setup PYTHON=python3.15"
command -v cargo >/dev/null || fail "Rust is needed: install it from https://rustup.rs"
command -v cc >/dev/null || fail "a C compiler is needed: apt-get install build-essential"

# An interrupted run may have left a part of pip behind.
rm -rf "$venv"/lib/python*/site-packages/{pip,~ip}{,-[0-9]*}
"$python" -m venv "$venv"

# Python's own pip may be too old for dependency groups.
sed -nE '/^pip==/,/[^\\]$/p' "$lock" >"$venv/bootstrap.txt"
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --require-hashes --requirement "$venv/bootstrap.txt"
