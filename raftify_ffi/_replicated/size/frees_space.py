"""Decides on the leader whether a call is accepted although the state has reached its quota."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgspec

from ..._errors import Refused
from ..._model.call_format import read_call
from ..layout import Part
from ..part_paths import ResolvedPath

if TYPE_CHECKING:
    from ..machine import Machine


def resolved_path(machine: Machine, path: bytes) -> ResolvedPath:
    target: ResolvedPath | None = machine.part_methods.get(path)
    if target is None:
        machine.part_methods.keep(path, target := ResolvedPath(machine.interface, path), len(path))
    return target


def part_at(machine: Machine, steps: Iterable[tuple[Part, Any]]) -> Any:
    """Returns the object at the end of a path, or None if it does not exist yet."""
    target: Any = machine.state
    for part, key in steps:
        target = part.of(target.__dict__)
        if part.key is not None and (target := target.get(key)) is None:
            break
    return target


def frees_space(machine: Machine, entry: bytes) -> bool:
    """Returns whether the call is marked as freeing space. An entry that is no valid call is accepted too: it adds
    nothing, and applying it gives the caller the right error.
    """
    if not machine.has_begun:
        return True
    interface = machine.interface
    try:
        call = read_call(entry)
        steps = resolved_path(machine, path).steps if (path := bytes(call.path)) else []
    except (ValueError, RecursionError, msgspec.MsgspecError):
        return True
    signature = (steps[-1][0] if steps else interface).layout.commands.get(call.name)
    if signature is None:
        return True
    if isinstance(signature.frees_space, bool):
        return signature.frees_space
    if (target := part_at(machine, steps)) is None:
        return False  # the call would create the part
    name = f"{steps[-1][0].name}.{call.name}" if steps else call.name
    try:
        return machine.versions.for_callers(name, signature, call.version).test(
            signature.frees_space, target, call.arguments
        )
    except Refused:
        return False
