"""What a program in C sees of `raftify.h`: constants, structs field by field, functions by their types."""

import re
from typing import Any

from cffi import FFI

from raftify_ffi._build_ffi import declarations
from raftify_ffi._ffi.library import library_path


def facts(header: str) -> dict[str, str]:
    """The form of every name that the header declares. Of functions the library is asked, so each is in it."""
    ffi = FFI()
    ffi.cdef(declarations(header))
    library = ffi.dlopen(str(library_path()))
    # The header's own version changes with every release.
    names = [name for name in dir(library) if not name.startswith("RAFTIFY_VERSION_")]
    found = {name: _value(ffi, getattr(library, name)) for name in names}
    for name in ffi.list_types()[0]:
        kind = ffi.typeof(name)
        found[name] = _struct(ffi, kind) if kind.kind == "struct" else f"type {kind.cname}"
    return found


def without_comments(header: str) -> str:
    return re.sub(r"\n\s*\n", "\n", re.sub(r"/\*.*?\*/", "", header, flags=re.DOTALL)).lstrip()


def _value(ffi: FFI, value: Any) -> str:
    return f"= {value}" if isinstance(value, int) else f"function {ffi.typeof(value).cname}"


def _struct(ffi: FFI, kind: Any) -> str:
    if not kind.fields:
        return "struct"
    fields = ", ".join(f"{name} {field.type.cname}" for name, field in kind.fields)
    # One that says its size itself may grow.
    return (
        f"struct: {fields}" if kind.fields[0][0] == "struct_size" else f"struct of {ffi.sizeof(kind)} bytes: {fields}"
    )
