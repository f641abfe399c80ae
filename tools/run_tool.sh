#!/bin/sh
# Usage: run_tool.sh PROGRAM=VERSION ARGUMENT...
#
# Runs a program from the PATH. If it is not there, this installs that version from conda-forge in cargo's target directory.
set -eu
package=$1
shift
program=${package%=*}
prefix=${CARGO_TARGET_DIR:-$PWD/target}/$program-${package#*=}
PATH=$PATH:$prefix/bin

if ! command -v "$program" >/dev/null && command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$package" >&2 || true
fi
if ! command -v "$program" >/dev/null; then
    echo "$program is missing: put it on the PATH, or let micromamba install $package from conda-forge" >&2
    exit 1
fi
exec "$program" "$@"
