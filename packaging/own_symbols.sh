#!/bin/sh
# Creates a static library that exports only the functions of raftify.h. It hides the bundled LMDB, cryptography and
# Rust symbols, so a program can link its own copies. Needs an ELF system with GNU ld and objcopy.
# Usage: own_symbols.sh LIBRARY_AS_CARGO_MADE_IT RESULT [LIBRARY_IT_NEEDS...]
set -eu

made=$1 result=$2
shift 2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
top=$(cd "$(dirname "$0")/.." && pwd)

sed -n 's/.*\b\(raftify_[a-z_]*\)(.*/\1/p' "$top/include/raftify.h" | sort -u >"$work/functions"

# Link everything that these functions need into one object. Its sections are removed from their groups, so that
# another library's copy of a group cannot replace them.
sed 's/^/--undefined=/' "$work/functions" >"$work/wanted"
"${LD:-ld}" --relocatable --gc-sections --force-group-allocation "@$work/wanted" -o "$work/raftify.o" "$made" "$@"
# Rust's embedded bitcode is no longer needed, and older tools fail on it.
"${OBJCOPY:-objcopy}" --strip-debug --remove-section=.llvmbc --remove-section=.llvmcmd --keep-global-symbols="$work/functions" "$work/raftify.o"
rm -f "$result"
"${AR:-ar}" rcsD "$result" "$work/raftify.o"
