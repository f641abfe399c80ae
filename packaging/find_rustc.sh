#!/bin/sh
# Prints the path of a rustc that has the standard library for TARGET.
# Usage: find_rustc.sh TARGET
#
# If the usual rustc lacks it and rustup cannot add it, this installs conda-forge's Rust in cargo's target directory.
# CONDA_RUST chooses its version.
set -eu

target=$1
conda_version=${CONDA_RUST:-1.100}
conda_prefix=${CARGO_TARGET_DIR:-$(cd "$(dirname "$0")/.." && pwd)/target}/rust-$conda_version-$target

has_target() {
    command -v "$1" >/dev/null && [ -d "$("$1" --print target-libdir --target "$target")" ]
}

exit_if_found() {
    for rustc in "${RUSTC:-rustc}" "$conda_prefix/bin/rustc"; do
        if has_target "$rustc"; then
            command -v "$rustc"
            exit
        fi
    done
}

exit_if_found
if command -v rustup >/dev/null && rustup target add "$target" >&2; then
    exit_if_found
fi
if command -v micromamba >/dev/null && micromamba create --quiet --yes --prefix "$conda_prefix" \
    --override-channels --channel conda-forge "rust=$conda_version" "rust-std-$target=$conda_version" >&2; then
    exit_if_found
fi
echo "Rust's standard library for $target is missing: run 'rustup target add $target'," \
    "or leave it out of DIST (RELEASE_DIST for make release)" >&2
exit 1
