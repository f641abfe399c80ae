"""Derives the library format that a class requests from the markers of `formats.py`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import pairwise
from types import FunctionType, ModuleType
from typing import Any, Final

from .formats import CLASS_FORMAT, EXTRA_TYPES_UPGRADE_FORMAT, NO_FORMAT
from .layout import Layout
from .replicated import Interface, layout_of, versions_of
from .versions.class_checks import warnings_of

_ZONE_PACKAGES: Final = ("zoneinfo", "pytz", "dateutil")


def requested_format(cls: type[Any]) -> int:
    """Returns the newest library format that changes any version of the class, or any of its parts."""
    versions = [interface for _, interface in sorted(versions_of(cls).items())]
    classes = {interface.cls for interface in versions}
    marked = {format for one in classes for format in _marked_formats(one, layout_of(one))}
    if any(warnings_of(new) or _may_carry_zones(old, new) for old, new in pairwise(versions)):
        marked.add(EXTRA_TYPES_UPGRADE_FORMAT)
    return max({CLASS_FORMAT, *marked} - {NO_FORMAT})


def _may_carry_zones(old: Interface, new: Interface) -> bool:
    """Returns whether an upgrade may build a state with time zones. Calls carry only UTC offsets, so a zone comes from
    the code of the classes. Nodes may disagree about this, because a format needs the request of all of them.
    """
    if old.cls is new.cls or not any(field.kind.times for field in new.fields.values()):
        return False
    classes = {one for version in (old, new) for one in (version.cls, *(part.cls for part in version.parts.values()))}
    modules = {base.__module__ for one in classes for base in one.__mro__}
    return any(
        _package_of(value) in _ZONE_PACKAGES
        for name in modules
        if name in sys.modules and not name.startswith("raftify_ffi.")
        for value in list(vars(sys.modules[name]).values())
    )


def _package_of(value: object) -> str:
    """Returns the top-level package of a module, class, function or instance."""
    # `isinstance` and `getattr` would evaluate lazy proxies, such as Django's settings.
    definition: Any = value if issubclass(type(value), (type, FunctionType)) else type(value)
    name = vars(value).get("__name__") if issubclass(type(value), ModuleType) else definition.__module__
    return str(name).partition(".")[0]


def _marked_formats(cls: type[Any], layout: Layout) -> Iterator[int]:
    yield from (vars(base).get("__raftify_format__", 1) for base in cls.__mro__)
    yield from (added.format for added in layout.added.values())
    yield from layout.removed.values()
    for formats in layout.formats.values():
        yield from (formats.start, formats.stop)
    for part in layout.parts.values():
        yield from _marked_formats(part.cls, part.layout)
