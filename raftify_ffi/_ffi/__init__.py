"""The binding: a typed wrapper for each C function that the package uses. SQL has its own, for one function.

cffi's `lib` and `ffi` have no types, so no other layer imports them. Start with `NativeNode` and `NativeClient`. Their
methods take Python values, and raise the library's errors as exceptions. `include/raftify.h` has the full contracts.
"""
