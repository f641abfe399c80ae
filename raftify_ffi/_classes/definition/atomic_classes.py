"""Reads `atomic=` in a `class` statement, and rejects the fields that a transaction could not undo."""

import inspect
import typing
from typing import Any, Final

from msgspec import inspect as seen

from ..._tables.typed import Table
from ..._values.types.added_values import types_within
from ..._values.types.annotations import Kind, analyze_type
from ..._values.types.json_type import JsonType
from ..._values.types.since import Since
from .layout import Layout, Part

#: What to write instead of a mutable type: as the type of a field, and within that type.
_REPLACEMENTS: Final[dict[type, tuple[str, str]]] = {
    seen.DictType: ("use Table[K, V] instead of the dict", "use frozendict[K, V] instead of the dict in it"),
    seen.ListType: (
        "use tuple[T, ...] instead of the list, or Table[int, T] if it grows large",
        "use tuple[T, ...] instead of the list in it",
    ),
    seen.SetType: (
        "use frozenset[T] instead of the set, or Table[T, None] if it grows large",
        "use frozenset[T] instead of the set in it",
    ),
}
_AS_A_ROW: Final = "store the value as a row of a Table"


def takes_atomic_keyword(bases: tuple[type[Any], ...]) -> bool:
    """Whether a mixin has a class keyword of the same name. Releases up to 0.7.0 pass that on, so it stays the mixin's."""
    hooks = [base.__init_subclass__ for base in bases if base is not object]
    return any(inspect.ismethod(hook) and "atomic" in inspect.signature(hook).parameters for hook in hooks)


def first_atomic_version(cls: type[Any], atomic: object) -> int | None:
    """Returns the version from which a class with this keyword is atomic, or None if it is not."""
    kind = cls.__name__
    if isinstance(atomic, Since):
        return atomic.version
    if atomic is True:
        return 1
    if atomic is not None and atomic is not False:
        raise TypeError(f"class {kind}(atomic={atomic!r}): atomic must be True, or a marker such as Since(2)")

    for base in cls.__mro__[1:]:
        declared = vars(base).get("__raftify__")
        if declared is None or declared.atomic_since is None:
            continue
        if atomic is False:
            raise TypeError(
                f"class {kind}(atomic=False): its base class {base.__name__} is atomic, and the commands that it "
                "inherits rely on that; remove atomic=False"
            )
        version: int = declared.atomic_since
        return version
    return None


def check_atomic_fields(cls: type[Any], layout: Layout) -> None:
    """Raises `TypeError` unless all fields are tables, immutable values, or the alarms of `Timed`."""
    kind = cls.__name__
    if derives_from_kit(layout):
        raise TypeError(
            f"{kind} is atomic, so it cannot derive from a class of the kit, whose changes cannot be undone; remove "
            "atomic=, or that base class"
        )

    for name, part in layout.parts.items():
        if not is_alarms(part):
            raise TypeError(
                f"{kind}.{name} is a part, which an atomic class cannot have; move the fields of {part.cls.__name__} "
                f"into {kind}, store them as the rows of a Table, or remove atomic="
            )

    for name, field in layout.fields.items():
        if name not in layout.tables and not field.fixed:
            raise TypeError(
                f"{kind}.{name} is mutable, but the fields of an atomic class must be tables or immutable values; "
                f"{advice_for_mutable(field)}"
            )


def derives_from_kit(layout: Layout) -> bool:
    has_kit_tables = not all(issubclass(table.cls, Table) for table in layout.tables.values())
    return has_kit_tables or bool(layout.added or layout.removed or layout.derived)


def has_parts(layout: Layout) -> bool:
    """The alarms of `Timed` do not count."""
    return not all(map(is_alarms, layout.parts.values()))


def is_alarms(part: Part) -> bool:
    return part.key is None and bool(vars(part.cls).get("_JOINS_TRANSACTIONS"))


def advice_for_mutable(field: Kind) -> str:
    """Describes the outermost collection, or else the innermost record that is mutable."""
    types = list(types_within(field.info))
    for info, path, _ in types:
        if type(info) in _REPLACEMENTS:
            as_field, within = _REPLACEMENTS[type(info)]
            return f"{within}, or {_AS_A_ROW}" if path else as_field
        if isinstance(getattr(info, "cls", None), JsonType):
            return f"use a str with the JSON text instead of Json, or {_AS_A_ROW}"

    for info, _, _ in reversed(types):
        if hasattr(info, "fields") and not analyze_type(info.cls).fixed:
            name = (typing.get_origin(info.cls) or info.cls).__name__
            if isinstance(info, seen.TypedDictType):
                return f"use a frozen dataclass instead of {name}, or {_AS_A_ROW}"
            return f"declare {name} with frozen=True, or {_AS_A_ROW}"
    return _AS_A_ROW
