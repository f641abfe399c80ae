"""Checks the Python types of settings before they are passed to the engine. Only the engine knows the names, the valid
ranges and the advice for an invalid value.
"""

import inspect
import math
import os
from annotationlib import Format
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

from .._errors import InvalidConfig
from .._ffi.durations import DURATION_FORMS, to_seconds
from .._util.numpy_numbers import without_numpy
from .paths import check_not_key_text
from .sizes import SIZE_FORMS, to_bytes

#: For each kind of value: its name in an error, and the Python types that it may have.
_KINDS: Final[Mapping[str, tuple[str, tuple[type, ...]]]] = {
    "count": ("a non-negative integer", (int,)),
    "bytes": (f"a non-negative integer, or {SIZE_FORMS}", (int,)),
    "integer": ("an integer", (int,)),
    "flag": ("True or False", (bool,)),
    "text": ("text", (str,)),
    "path": ("a path", (str, os.PathLike)),
}
#: The kind of value that a setting takes, by the first type in its annotation.
_KIND_BY_TYPE: Final = {"int": "count", "Duration": "seconds", "Size": "bytes", "bool": "flag", "str": "text"}


def kinds_of(settings: Callable[..., object], *, without: Collection[str]) -> dict[str, str]:
    """Returns the kind of value that each parameter of a settings class takes, according to its annotation."""
    return {
        name: "path" if "PathLike" in parameter.annotation else _KIND_BY_TYPE[parameter.annotation.partition(" | ")[0]]
        for name, parameter in inspect.signature(settings, annotation_format=Format.STRING).parameters.items()
        if name not in without
    }


def invalid(field: str, value: object, reason: str) -> InvalidConfig:
    return InvalidConfig(f"{field}: {value!r} {reason}", field=field, value=value)


def checked(field: str, kind: str, value: object) -> Any:
    """Returns the value if it is of the given kind, and otherwise raises `InvalidConfig`. `True` does not count as a
    number, nor 1 as `True`. A duration is returned in seconds, and a size in bytes.
    """
    value = without_numpy(value)
    if kind == "seconds":
        if not 0 <= (seconds := to_seconds(value)) < math.inf:
            raise invalid(field, value, f"must be a non-negative duration; use {DURATION_FORMS}")
        return value if isinstance(value, (int, float)) else seconds
    if kind == "bytes" and isinstance(value, str):
        size = 0 if field == "state_quota" and value.strip().lower() == "none" else to_bytes(value)
        if size is not None:
            return size
    says, types = _KINDS[kind]
    if not isinstance(value, types) or (isinstance(value, bool) and kind != "flag"):
        raise invalid(field, value, f"must be {says}")
    if kind in ("count", "bytes") and value < 0:  # type: ignore[operator]
        raise invalid(field, value, f"must be {says}")
    plain = os.fspath(value) if isinstance(value, os.PathLike) else value
    if isinstance(plain, str):
        check_not_key_text(field, plain)
        try:
            plain.encode()
        except UnicodeEncodeError:
            raise invalid(field, value, "cannot be encoded as UTF-8; use another name") from None
    return plain
