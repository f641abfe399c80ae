#!/bin/sh
# Installs a wheel in a new environment, and starts nodes from it. It needs only python3 and a
# package index, so that it also runs on Alpine and macOS.
# Usage: check_wheel.sh WHEEL
set -eu

if [ $# != 1 ] || [ ! -f "$1" ]; then
    echo "expected one wheel, but got '$*'; name a file that make dist has built" >&2
    exit 2
fi
packaging=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

python3 -m venv "$work/venv"
# The wheel's users may have no compiler, so its dependencies must have wheels too.
"$work/venv/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: "$1"

cd "$work"
venv/bin/raftify_cli version
venv/bin/python -I "$packaging/smoke_test.py"
