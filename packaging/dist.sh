#!/usr/bin/env bash
# Builds the release artifacts for each TARGET: the wheel, and an archive for other languages. Both run on systems
# older than the build machine.
# Usage: dist.sh PYTHON WHEEL PLACE TARGET...
#
# WHEEL is the package built for this machine; only its library is replaced. PYTHON must have the packages in
# requirements.txt. TARGET is a Rust target name, such as aarch64-unknown-linux-musl.
set -euo pipefail

python=$1 wheel=$2 place=$3
shift 3
top=$(cd "$(dirname "$0")/.." && pwd)
built=$(realpath -ms "${CARGO_TARGET_DIR:-$top/target}")
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$top/Cargo.toml")
# The oldest C library that Rust's standard library supports.
glibc=2.17
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
PATH=$(dirname "$python"):$PATH
mkdir -p "$place"

for target in "$@"; do
    machine=${target%%-*}
    case $target in
    *-linux-gnu) exact=$target.$glibc tag=manylinux_${glibc/./_}_$machine.manylinux2014_$machine ;;
    *-linux-musl) exact=$target tag=musllinux_1_2_$machine ;;
    *) echo "$target: only Linux is built here, such as $(uname -m)-unknown-linux-gnu" >&2; exit 2 ;;
    esac
    rust=$(rustc --print sysroot)/lib/rustlib/$target/lib
    if [ ! -d "$rust" ] && ! rustup target add "$target"; then
        echo "Rust's standard library for $target is missing: install it with the Rust of https://rustup.rs" >&2
        exit 1
    fi

    # Messages name source files by crate, not by their path on this machine. Build scripts generate some of them in
    # $built.
    flags=(-C strip=debuginfo)
    for sources in "$top" "${CARGO_HOME:-$HOME/.cargo}/registry/src" "$built"; do
        flags+=("--remap-path-prefix=$sources/=")
    done
    # A shared library for musl uses the host program's C library.
    case $target in *-musl) flags+=(-C target-feature=-crt-static) ;; esac
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") cargo-zigbuild rustc --manifest-path "$top/capi/Cargo.toml" \
        --locked --lib --release --crate-type cdylib,staticlib --target "$exact"
    library=$built/$target/release/libraftify_capi.so
    "$top/interop/check_symbols.sh" "$library"

    # The static library needs the target's linker. Debian has one for each target, such as
    # binutils-aarch64-linux-gnu.
    static=() tools=
    [ "$machine" = "$(uname -m)" ] || tools=$machine-linux-gnu-
    if command -v "${tools}ld" >/dev/null; then
        static=("$work/libraftify_capi.a")
        # GCC's unwinder needs glibc, so the musl build bundles its own.
        LD=${tools}ld OBJCOPY=${tools}objcopy AR=${tools}ar "$top/packaging/own_symbols.sh" \
            "$built/$target/release/libraftify_capi.a" "${static[0]}" $(find "$rust" -name libunwind.a)
    else
        echo "$target: without the static library, because there is no ${tools}ld here" >&2
    fi
    name=raftify-$version-$target
    "$top/packaging/lay_out.sh" "$work/$name" "$library" "${static[@]}"
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -czf "$place/$name.tar.gz" "$name"

    rm -rf "$work/wheel"
    "$python" -m wheel unpack --dest "$work/wheel" "$wheel"
    install -m 755 "$library" "$work"/wheel/*/raftify_ffi/libraftify_capi.so
    "$python" -m wheel pack --dest-dir "$work/wheel" "$work"/wheel/*/
    "$python" -m wheel tags --remove --platform-tag "$tag" "$work"/wheel/*.whl
    mv "$work"/wheel/*.whl "$place"
done
ls -l "$place"
