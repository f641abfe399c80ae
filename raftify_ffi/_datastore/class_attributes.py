"""Rejects the attributes of a datastore's class body that look like fields, but are not.

A command could change such a value in place. Only the leader would have the change, and only until it restarts.
"""

import enum
import sys
from collections.abc import Iterator, MutableMapping, MutableSequence, MutableSet
from types import SimpleNamespace
from typing import Any, Final

from .._classes.definition.outboxes import OutboxField
from .._values.codec.compare import field_names, is_frozen
from .._values.types.hidden_types import annotations_of
from .._values.types.table_types import TableBacked

_MUTABLE_TYPES: Final = (MutableMapping, MutableSequence, MutableSet, Iterator, SimpleNamespace, TableBacked)


def check_class_attributes(cls: type[Any]) -> None:
    """Raises `TypeError` if the class or one of its bases has a mutable attribute without an annotation."""
    annotated = {name for base in cls.__mro__ for name in annotations_of(base)}
    homes = {name: base for base in reversed(cls.__mro__) for name in vars(base)}

    for name, home in homes.items():
        value = vars(home)[name]
        is_special = name.startswith("__") and name.endswith("__")
        if isinstance(value, OutboxField) and name not in annotated:
            raise TypeError(f"{cls.__name__}.{name} is an Outbox without an annotation; write `{name}: Outbox[…] = …`")
        if name in annotated or is_special or not _is_mutable(value):
            continue
        inherited = "" if home is cls else f", which it inherits from {home.__name__},"
        raise TypeError(
            f"{cls.__name__}.{name}{inherited} is a mutable {type(value).__name__} without an annotation, so changes to "
            f"it would not be stored; declare a field such as `{name}: Table[…]`, or for a constant, write "
            f"`{name}: ClassVar[…] = …`"
        )


def _is_mutable(value: Any) -> bool:
    """Methods, and the standard library's loggers, patterns and paths, are not data that a command would change."""
    cls = type(value)
    if issubclass(cls, _MUTABLE_TYPES):
        return True
    if issubclass(cls, (tuple, frozenset)):
        return any(map(_is_mutable, value))
    if issubclass(cls, frozendict):
        return any(map(_is_mutable, value.values()))
    if callable(value) or hasattr(cls, "__get__") or issubclass(cls, (enum.Enum, str, bytes, int, float)):
        return False
    if (names := field_names(cls)) is not None:
        return not is_frozen(cls) or any(_is_mutable(getattr(value, name, None)) for name in names)
    return cls.__module__.partition(".")[0] not in sys.stdlib_module_names
