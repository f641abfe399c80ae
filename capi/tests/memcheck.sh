#!/bin/sh
# Cargo's runner in `make memcheck`: a test program of the C ABI under valgrind. Those of other crates are left out.
case ${1##*/} in
raftify_capi-* | abi-*) leaks=full ;;
fork-*) leaks=no ;; # a forked child leaks what it may not touch
*) exit 0 ;;
esac
exec valgrind --quiet --fair-sched=yes --leak-check=$leaks --show-leak-kinds=definite --errors-for-leak-kinds=definite \
    --error-exitcode=99 "$@"
