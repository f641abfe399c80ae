"""Calls C functions that return immediately without releasing the GIL, as an extension module would.

cffi and Python's own I/O release the GIL for every call. If another thread is computing, it then takes a switch interval,
5 ms by default, to get it back. ctypes has a calling convention that keeps it. On a Python without ctypes, these calls
release it like any other.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from .library import ffi

try:
    import ctypes

    _libc: Any = ctypes.PyDLL(None)
except (ImportError, OSError):
    _libc = None

_ADDRESS: Final = ffi.typeof("uintptr_t")
_READ_BYTES: Final = 4096


def keeping_gil(function: Any) -> Callable[..., int]:
    """Returns a library function that keeps the GIL. The function must never block, or wait for Python code.

    It takes `bytes` for a `uint8_t *`, and cffi's objects for other pointers. Unlike cffi, it does not check the range
    of an integer.
    """
    if _libc is None:
        return function  # type: ignore[no-any-return]

    signature = ffi.typeof(function)
    parameters = [_ctypes_type(declared) for declared in signature.args]
    pointers = [position for position, kind in enumerate(parameters) if kind is ctypes.c_void_p]
    native = ctypes.PYFUNCTYPE(_ctypes_type(signature.result), *parameters)(int(ffi.cast(_ADDRESS, function)))

    # ctypes could call a converter itself, but would turn a `KeyboardInterrupt` in it into an `ArgumentError`.
    def call(*arguments: Any) -> int:
        converted = list(arguments)
        for position in pointers:
            converted[position] = int(ffi.cast(_ADDRESS, arguments[position]))
        return native(*converted)  # type: ignore[no-any-return]

    return call


def _ctypes_type(declared: Any) -> Any:
    if declared.cname == "uint8_t *":
        return ctypes.c_char_p
    if declared.kind == "pointer":
        return ctypes.c_void_p
    return {
        "int32_t": ctypes.c_int32,
        "int64_t": ctypes.c_int64,
        "uint32_t": ctypes.c_uint32,
        "uint64_t": ctypes.c_uint64,
        "size_t": ctypes.c_size_t,
    }[declared.cname]


def write_byte(descriptor: int) -> None:
    """Writes a byte to a non-blocking pipe, unless it is full."""
    if _libc is None:
        with suppress(BlockingIOError):
            os.write(descriptor, b"\0")
    else:
        _libc.write(descriptor, b"\0", ctypes.c_size_t(1))


def discard_bytes(descriptor: int) -> None:
    """Reads once from a non-blocking pipe."""
    if _libc is None:
        with suppress(BlockingIOError):
            os.read(descriptor, _READ_BYTES)
    else:
        _libc.read(descriptor, (ctypes.c_char * _READ_BYTES)(), ctypes.c_size_t(_READ_BYTES))
