"""Keeps the fields of a version that is not active yet at their defaults (S29, changed code).

During a rolling upgrade, the new code runs in the old version, whose snapshots lack the added fields. A value stored in
one would exist only on the nodes that have been upgraded and have not restarted since. Raising an error would make these
nodes differ from the others too. So a command reads and writes a draft, which starts as the default and is dropped when
the command ends. The object itself always holds the default.
"""

from __future__ import annotations

import functools
import inspect
import types
from collections.abc import Callable
from typing import Any, Final, cast

from msgspec import msgpack

from .context import RUNNING
from .replicated import Interface

_MISSING: Final[Any] = object()


class Drafts(dict[tuple[int, str], tuple[object, Any]]):
    """The inactive fields that one command has used: each object and value, by the object's id and the field's name."""

    def __init__(self, version: int) -> None:
        #: The active version.
        self.version = version


def inactive_fields(interface: Interface) -> list[tuple[type[Any], str, int, Callable[[], Any]]]:
    """Returns the class, name, version and default of each field that this version lacks."""
    found = [
        (cls, name, *marked)
        for cls, layout in [
            (interface.cls, interface.layout),
            *((one.cls, one.layout) for one in interface.parts.values()),
        ]
        for name, marked in layout.marked.items()
        if marked.version > interface.version
    ]
    for field in interface.fields.values():
        for one in field.own.hidden:
            default = functools.partial(msgpack.Decoder(one.annotation).decode, one.complete)
            found.append((cast("type[Any]", one.cls), one.name, one.version, default))
    return found


def guard_fields(interface: Interface) -> bool:
    """Guards the fields that this version lacks, and returns whether there are any."""
    found = inactive_fields(interface)
    for field in found:
        _guard(*field)
    return bool(found)


def _guard(cls: type[Any], name: str, version: int, default: Callable[[], Any]) -> None:
    """Redirects a field to drafts in commands that run before `version`. This slows down each access to the field, so
    it is only done in a process that runs such commands.
    """
    if not isinstance(vars(cls).get(name), _Guard):
        setattr(cls, name, _Guard(name, version, default, inspect.getattr_static(cls, name, _MISSING)))


class _Guard:
    def __init__(self, name: str, version: int, default: Callable[[], Any], replaced: Any) -> None:
        self._name, self._version, self._default = name, version, default
        #: The class attribute that this descriptor replaces: a default, a slot or nothing.
        self._replaced: Any = replaced._replaced if isinstance(replaced, _Guard) else replaced
        self._is_slot = isinstance(self._replaced, types.MemberDescriptorType)

    def __get__(self, instance: Any, owner: type[Any] | None = None) -> Any:
        if instance is not None:
            drafts = RUNNING.drafts
            if drafts is not None and drafts.version < self._version:
                key = id(instance), self._name
                if key not in drafts:
                    drafts[key] = instance, self._default()
                return drafts[key][1]
            if self._is_slot:
                return self._replaced.__get__(instance)
            if self._name in instance.__dict__:
                return instance.__dict__[self._name]
        if self._replaced is _MISSING:
            raise AttributeError(self._name)
        return self._replaced

    def __set__(self, instance: Any, value: Any) -> None:
        drafts = RUNNING.drafts
        if drafts is not None and drafts.version < self._version:
            drafts[id(instance), self._name] = instance, value
            value = self._default()
        if self._is_slot:
            self._replaced.__set__(instance, value)
        else:
            instance.__dict__[self._name] = value

    def __delete__(self, instance: Any) -> None:
        drafts = RUNNING.drafts
        if drafts is not None and drafts.version < self._version:
            drafts.pop((id(instance), self._name), None)
        elif self._is_slot:
            self._replaced.__delete__(instance)
        elif instance.__dict__.pop(self._name, _MISSING) is _MISSING:
            raise AttributeError(self._name)
