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

"$python" -c 'import sys; sys.exit(sys.version_info < (3, 10))' ||
    fail "Python 3.10 or newer is needed; name one: make setup PYTHON=python3.15"
command -v cargo >/dev/null || fail "Rust is needed: install it from https://rustup.rs"
command -v cc >/dev/null || fail "a C compiler is needed: apt-get install build-essential"

# An interrupted run may have left a part of pip behind.
rm -rf "$venv"/lib/python*/site-packages/{pip,~ip,tomli}{,-[0-9]*}
# Release 0.5.0 kept the index URL in this file, including any token.
rm -f "$venv/.uv-options"
"$python" -m venv "$venv"

# Python's own pip may be too old for dependency groups. Python 3.10 needs tomli for list_dependencies.py.
sed -nE '/^(pip|tomli)==/,/[^\\]$/p' "$lock" >"$venv/bootstrap.txt"
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --require-hashes --requirement "$venv/bootstrap.txt"
