"""Loads the shared library, and checks that it matches the declarations this package was built with.

cffi's ABI mode does no checking. Importing this module therefore compares the ABI version and every struct layout with
what the library reports, and resolves every symbol. No other module loads the library. `call` converts the library's
errors to exceptions.
"""

import importlib
import json
import os
from pathlib import Path
from typing import Any, Final

from .._errors import RaftError, error_from_json
from .._util.package_files import IS_FROZEN, LIBRARY

ABI_VERSION: Final = 1
#: The structs passed between Python and the library, ordered by their number in `raftify_struct_layout`.
STRUCTS: Final = (
    "raftify_event",
    "raftify_entry",
    "raftify_proposal",
    "raftify_peer",
    "raftify_member_change",
    "raftify_machine",
    "raftify_outcome",
    "raftify_digest_part",
    "raftify_digest",
)
#: For development: the environment variable that names a library to load instead of the bundled one.
PATH_VARIABLE: Final = "RAFTIFY_FFI_LIBRARY"


def library_path() -> Path:
    """Returns the path of the bundled library, unless the environment overrides it."""
    return Path(os.environ.get(PATH_VARIABLE) or LIBRARY)


def _load() -> tuple[Any, Any]:
    if IS_FROZEN:
        remedy = "freeze the program again, with raftify_ffi installed in the same environment as PyInstaller"
    else:
        remedy = "install the package (pip install .), or in the source tree run: make setup"
    try:
        native = importlib.import_module("raftify_ffi._native")
    except ModuleNotFoundError as error:
        raise ImportError(f"raftify_ffi/_native.py is missing: {remedy}") from error
    path = library_path()
    try:
        # At exit, cffi may close the library before the last object that one of its functions must free.
        library = native.ffi.dlopen(str(path), os.RTLD_NOW | os.RTLD_NODELETE)
    except OSError as error:
        raise ImportError(f"{path}: cannot load the library ({error}); {remedy}") from error
    check_library(native.ffi, library, path)
    return native.ffi, library


def check_library(ffi: Any, library: Any, path: Path) -> None:
    """Raises `ImportError` if the library does not match these declarations."""
    try:
        version = library.raftify_abi_version()
        for name in dir(library):
            if not name.startswith("raftify_sql_"):  # a library can be built without SQLite
                getattr(library, name)
    except AttributeError as error:
        raise ImportError(
            f"{path}: {error}; the native library and raftify_ffi are from different versions, so reinstall the package"
        ) from error
    if version != ABI_VERSION:
        raise ImportError(
            f"{path}: the native library has ABI version {version}, but this raftify_ffi requires {ABI_VERSION}; "
            "reinstall the package"
        )
    for number, name in enumerate(STRUCTS):
        kind = ffi.typeof(name)
        expected = [ffi.sizeof(kind), *(field.offset for _, field in kind.fields)]
        count = library.raftify_struct_layout(number, ffi.NULL, 0)
        numbers = ffi.new("size_t[]", max(count, 1))
        library.raftify_struct_layout(number, numbers, count)
        actual = [numbers[i] for i in range(count)]
        if actual != expected:
            raise ImportError(
                f"{path}: {name} has the layout {actual}, but this raftify_ffi expects {expected}; reinstall the "
                "package"
            )
    if ffi.sizeof("size_t") != 8 or ffi.sizeof("void *") != 8:
        raise ImportError("raftify_ffi needs a 64-bit Python")


ffi, lib = _load()


def take_error(status: int, slot: Any) -> RaftError:
    """Returns the exception for a failed call, and frees the library's error object."""
    if slot == ffi.NULL:
        name = ffi.string(lib.raftify_status_name(status)).decode()
        return error_from_json({"code": status, "name": name, "message": name})
    try:
        text = ffi.string(lib.raftify_error_json(slot))
    finally:
        lib.raftify_error_free(slot)
    return error_from_json(text)


def call(function: Any, *arguments: Any) -> None:
    """Calls a library function whose last parameter is the error slot, and raises any error it reports."""
    slot = ffi.new("raftify_error **")
    status = function(*arguments, slot)
    if status != 0:
        raise take_error(status, slot[0])


def call_for_text(function: Any, *arguments: Any) -> str:
    """Like `call`, for a function that returns text in two out-parameters: its address and its length."""
    out, size = ffi.new("char **"), ffi.new("size_t *")
    call(function, *arguments, out, size)
    try:
        return bytes(ffi.buffer(out[0], size[0])).decode()
    finally:
        lib.raftify_string_free(out[0])


def call_for_json(function: Any, *arguments: Any) -> dict[str, Any]:
    """Like `call_for_text`, for a function that returns a JSON object."""
    found: dict[str, Any] = json.loads(call_for_text(function, *arguments))
    return found


def version() -> str:
    """Returns the version of the library."""
    text: bytes = ffi.string(lib.raftify_version())
    return text.decode()


def is_development_build() -> bool:
    """Returns whether the library was built without optimisation, as by `make setup`."""
    return bool(lib.raftify_is_development_build())
