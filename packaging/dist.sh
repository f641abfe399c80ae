#!/usr/bin/env bash
# Builds the release artifacts for each TARGET: the wheel, and an archive for other languages. Both run on systems
# older than the build machine.
# Usage: dist.sh PYTHON WHEEL PLACE TARGET...
#
# WHEEL is the package built for this machine; only its library is replaced. PYTHON must have the packages in
# requirements.txt. TARGET is a Rust target name, such as aarch64-unknown-linux-musl or aarch64-apple-darwin.
set -euo pipefail
[ "$(uname)" = Linux ] || { echo "make dist needs Linux's tools; to build for this machine, run: make wheel" >&2; exit 2; }

python=$1 wheel=$2 place=$3
shift 3
top=$(cd "$(dirname "$0")/.." && pwd)
built=$(realpath -ms "${CARGO_TARGET_DIR:-$top/target}")
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$top/Cargo.toml")
# The oldest C library that Rust's standard library supports.
glibc=2.17
export MACOSX_DEPLOYMENT_TARGET=11.0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
PATH=$(dirname "$python"):$PATH
mkdir -p "$place"

for target in "$@"; do
    machine=${target%%-*}
    cargo_name=libraftify_capi.so wheel_name=libraftify_capi.so.1 crate_types=cdylib,staticlib
    case $target in
    *-linux-gnu) exact=$target.$glibc tag=manylinux_${glibc/./_}_$machine.manylinux2014_$machine ;;
    *-linux-musl) exact=$target tag=musllinux_1_2_$machine ;;
    aarch64-apple-darwin)
        exact=$target tag=macosx_${MACOSX_DEPLOYMENT_TARGET/./_}_arm64
        cargo_name=libraftify_capi.dylib wheel_name=libraftify_capi.1.dylib crate_types=cdylib
        ;;
    *) echo "$target: only Linux and Apple silicon are built here, such as $(uname -m)-unknown-linux-gnu" >&2; exit 2 ;;
    esac
    rustc=$("$top/packaging/find_rustc.sh" "$target")
    rust=$("$rustc" --print target-libdir --target "$target")

    # Messages name source files by crate, not by their path on this machine. Build scripts generate some of them in
    # $built.
    flags=(-C strip=debuginfo)
    for sources in "$top" "${CARGO_HOME:-$HOME/.cargo}/registry/src" "$built"; do
        flags+=("--remap-path-prefix=$sources/=")
    done
    # A shared library for musl uses the host program's C library.
    case $target in *-musl) flags+=(-C target-feature=-crt-static) ;; esac
    RUSTC=$rustc CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") cargo-zigbuild rustc \
        --manifest-path "$top/capi/Cargo.toml" --locked --lib --release --crate-type "$crate_types" --target "$exact"
    library=$built/$target/release/$cargo_name
    "$top/interop/check_symbols.sh" "$library"

    # The static library needs the target's linker. Debian has one for each target, such as
    # binutils-aarch64-linux-gnu.
    static=() tools=
    [ "$machine" = "$(uname -m)" ] || tools=$machine-linux-gnu-
    if [ "$crate_types" = cdylib ]; then
        echo "$target: without the static library, which is for Linux only" >&2
    elif command -v "${tools}ld" >/dev/null; then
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
    package=$work/wheel/raftify_ffi-$version/raftify_ffi
    rm "$package"/libraftify_capi.*
    install -m 755 "$library" "$package/$wheel_name"
    "$python" -m wheel pack --dest-dir "$work/wheel" "$work"/wheel/*/
    "$python" -m wheel tags --remove --platform-tag "$tag" "$work"/wheel/*.whl
    mv "$work"/wheel/*.whl "$place"
done
ls -l "$place"
