#!/usr/bin/env bash
# Lets AddressSanitizer watch the library, the C in it, and programs that use it: the C ABI's own tests, and programs in C, C++ and Python.
# Usage: sanitize.sh PYTHON        (of an environment that has the tests' packages)
set -euo pipefail
cd "$(dirname "$0")/../.."
python=$1
host=$(rustc -vV | sed -n 's/^host: //p')
runtime=$(cc -print-file-name=libasan.so)
[ -e "$runtime" ] || { echo "sanitize: GCC's AddressSanitizer is missing (libasan.so; Debian has it in libgcc-12-dev)" >&2; exit 1; }

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/sanitized
export CFLAGS='-O1 -g -fsanitize=address -fno-omit-frame-pointer'
export CXXFLAGS=$CFLAGS
# Only a nightly compiler takes the flag by itself.
export RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=address
# A busy machine is slow enough without it.
export RAFTIFY_TEST_TICK=${RAFTIFY_TEST_TICK:-0.2}

cargo test --package raftify-capi --locked --target "$host" --no-fail-fast --lib --test '*'
cargo build --package raftify-capi --locked --target "$host"
unset RUSTC_BOOTSTRAP RUSTFLAGS

# Programs that were compiled without it, such as Python, have to load the sanitizer before everything else. Leaks are for `make memcheck`,
# and the sanitizer keeps what was freed for a while, so no test counts memory.
export RAFTIFY_FFI_LIBRARY=$CARGO_TARGET_DIR/$host/debug/libraftify_capi.so
LD_PRELOAD=$runtime ASAN_OPTIONS=detect_leaks=0 "$python" -I -m pytest -p no:cacheprovider -m '' \
    tests/system/bridge/test_wrong_arguments.py tests/system/compat/test_interface.py tests/system/examples/test_examples.py \
    -k '(wrong_pointer or compiled_with_its_header or c_shared or cpp) and not fills_no_memory'
