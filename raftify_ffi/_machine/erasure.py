"""Finds the parts of a state that keep a history of deleted data (S58, erasure).

Such a part has a method `__raftify_history__()`, which yields the commands that clear it. Each base class may have its
own, because an application's class may combine several of the kit's.

A part with queues has a method `__raftify_jobs__()`, which counts the unfinished jobs and the dead letters. They can hold
copies of deleted data, and an erasure keeps them.
"""

from collections.abc import Iterator
from typing import Any

from msgspec import msgpack

from .._classes.definition.erasure_plan import ErasurePlan
from .._classes.definition.interface import Interface
from .._classes.definition.layout import Part
from .._classes.definition.replicated import Replicated
from .._classes.snapshot.parts import owners
from .._errors import Refused
from .._formats import HISTORY_ERASURE_FORMAT


def erasure_plan(interface: Interface, state: Replicated, retired: list[str]) -> ErasurePlan:
    plan = ErasurePlan(list(_history_calls(interface, state)), retired)
    for parts, cls, _ in interface.owners():
        if not hasattr(cls, "__raftify_jobs__"):
            continue
        for _, owner in owners(state, parts):
            if owner is not None:
                unfinished, dead = cls.__raftify_jobs__(owner)
                plan.unfinished_jobs += unfinished
                plan.dead_letters += dead
    return plan


def _history_calls(interface: Interface, state: Replicated) -> Iterator[bytes]:
    """Yields the encoded calls that clear every history in the state."""
    for parts, cls, _ in interface.owners():
        hooks = [vars(base)["__raftify_history__"] for base in cls.__mro__ if "__raftify_history__" in vars(base)]
        for keys, owner in owners(state, parts) if hooks else ():
            for command in (one for hook in hooks if owner is not None for one in hook(owner)):
                if interface.format < HISTORY_ERASURE_FORMAT:
                    raise _needs_newer_format()
                if parts:
                    yield msgpack.encode((parts[-1].kind, interface.version, command.name, {}, _path(parts, keys)))
                else:
                    yield interface.beginning(command.name) + msgpack.encode({})


def _path(parts: tuple[Part, ...], keys: tuple[Any, ...]) -> list[Any]:
    path, keys_left = list[Any](), iter(keys)
    for part in parts:
        path += [part.attribute] if part.key is None else [part.attribute, next(keys_left)]
    return path


def _needs_newer_format() -> Refused:
    text = (
        f"cannot erase: clearing the history of dicts and channels needs library format {HISTORY_ERASURE_FORMAT}, which "
        "starts once every member is upgraded and connected; start, upgrade or remove the members that "
        "`raftify_cli version show` waits for, and retry"
    )
    return Refused(text, code="raftify.old_format")
