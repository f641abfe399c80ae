#!/bin/sh
# Checks that cargo would use this version of Rust. It installs nothing.
# Usage: check_rust.sh VERSION
set -eu

wanted=$1
found=$("${RUSTC:-rustc}" --version | cut -d ' ' -f 2)
if [ "$found" != "$wanted" ]; then
    echo "releases use Rust $wanted, but ${RUSTC:-rustc} is $found;" \
        "run 'rustup toolchain install $wanted', and set RUSTUP_TOOLCHAIN=$wanted" >&2
    exit 1
fi
