"""`--decode module:Class`: the way in which the bytes of a command become readable."""

import base64
import importlib
import math
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from ._exit import InvalidUsage, one_line

Decoder = Callable[[bytes], object]


def imported(option: str, spec: str, expected: str) -> Any:
    """Returns the object that an option names as `module:attribute`."""
    module_name, _, attribute = spec.partition(":")
    if not module_name or not attribute:
        raise InvalidUsage(f"{option} {spec}: expected {expected}")
    here = os.getcwd()
    if here not in sys.path:
        sys.path.insert(0, here)
    try:
        target: Any = importlib.import_module(module_name)
    except Exception as error:
        raise InvalidUsage(
            f"{option} {spec}: cannot import {module_name}: {one_line(error)}; "
            "start raftify_cli where it can be imported"
        ) from error
    for part in attribute.split("."):
        if not hasattr(target, part):
            raise InvalidUsage(f"{option} {spec}: {module_name} has no {attribute}; check its spelling")
        target = getattr(target, part)
    return target


def load(spec: str) -> Decoder:
    """Returns the decoder that `module:Class` names. The module is looked for in the current
    directory too. If the class has a method `decode`, that is the decoder, and otherwise the class
    itself.

    The library itself never unpickles data, and never imports anything that data names. Only the
    module that is named here runs.
    """
    target = imported("--decode", spec, "module:Class, for instance myapp.commands:SetCommand")
    target = getattr(target, "decode", target)
    if not callable(target):
        raise InvalidUsage(f"--decode {spec}: {spec.partition(':')[2]} must be callable or have a decode method")
    decoder: Decoder = target
    return decoder


def plain(data: bytes) -> object:
    """Returns a value that JSON can hold: the text if the bytes are readable text, and otherwise
    base64 under a key of its own, so that nothing is lost."""
    with suppress(UnicodeDecodeError):
        if all(c.isprintable() or c in "\t\n\r" for c in data.decode()):
            return data.decode()
    return {"base64": base64.b64encode(data).decode("ascii")}


def number(value: float) -> object:
    """Returns a float as JSON can hold it. JSON has no infinity or NaN, so they get a key of their own, like bytes."""
    if math.isfinite(value):
        return value
    return {"float": "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"}


def decoded(data: bytes, decoder: Decoder | None) -> object:
    """Returns the value to show for one command. If the decoder raises, that is shown beside the
    raw value, so that one bad entry does not hide the others."""
    if decoder is None:
        return plain(data)
    try:
        return jsonable(decoder(data))
    except Exception as error:  # the user's class may raise anything
        return {"undecodable": f"{type(error).__name__}: {one_line(error)}", "raw": plain(data)}


def jsonable(value: object, depth: int = 0) -> object:
    """Returns an object as JSON can hold it: the public attributes of objects, and `str` for
    anything else."""
    if value is None or isinstance(value, (bool, int, str)):
        return value
    if isinstance(value, float):
        return number(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return plain(bytes(value))
    if depth > 8:
        return str(value)
    if isinstance(value, Mapping):
        return {str(k): jsonable(v, depth + 1) for k, v in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [jsonable(v, depth + 1) for v in value]
    attributes = getattr(value, "__dict__", None)
    if attributes:
        return {k: jsonable(v, depth + 1) for k, v in attributes.items() if not k.startswith("_")}
    return str(value)
