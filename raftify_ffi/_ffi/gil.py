"""Calls C functions that return immediately without releasing the GIL, as an extension module would.

cffi and Python's own I/O release the GIL for every call. If another thread is computing, it then takes a switch interval,
5 ms by default, to get it back. ctypes has a calling convention that keeps it.
"""

import ctypes
from collections.abc import Callable
from typing import Any, Final

from .library import ffi

_libc: Final = ctypes.PyDLL(None)

#: `int(ffi.cast(ADDRESS, pointer))` is a pointer's address. It does not keep the memory alive.
ADDRESS: Final = ffi.typeof("uintptr_t")
_BYTES: Final = "uint8_t *"
_READ_BYTES: Final = 4096


def keeping_gil(function: Any) -> Callable[..., int]:
    """Returns a library function that keeps the GIL. The function must never block, or wait for Python code.

    It takes `bytes` for a `uint8_t *`, and addresses for other pointers. ctypes could convert those itself, but would turn a
    `KeyboardInterrupt` meanwhile into an `ArgumentError`. Unlike cffi, it does not check the range of an integer.
    """
    signature = ffi.typeof(function)
    result, *parameters = (
        ADDRESS.cname if declared.kind == "pointer" and declared.cname != _BYTES else declared.cname
        for declared in (signature.result, *signature.args)
    )
    types: dict[str, Any] = {
        _BYTES: ctypes.c_char_p,
        ADDRESS.cname: ctypes.c_void_p,
        "int32_t": ctypes.c_int32,
        "int64_t": ctypes.c_int64,
        "uint32_t": ctypes.c_uint32,
        "uint64_t": ctypes.c_uint64,
        "size_t": ctypes.c_size_t,
    }
    prototype = ctypes.PYFUNCTYPE(types[result], *(types[name] for name in parameters))
    return prototype(int(ffi.cast(ADDRESS, function)))


def write_byte(descriptor: int) -> None:
    """Writes a byte to a non-blocking pipe, unless it is full."""
    _libc.write(descriptor, b"\0", ctypes.c_size_t(1))


def discard_bytes(descriptor: int) -> None:
    """Reads once from a non-blocking pipe."""
    _libc.read(descriptor, (ctypes.c_char * _READ_BYTES)(), ctypes.c_size_t(_READ_BYTES))
