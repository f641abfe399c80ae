"""The sentence with which a warning or a refusal of a deterministic class mentions `Datastore`.

Never add it to the outcome of a command, whose text must not change.
"""

import enum
from collections.abc import Iterable
from typing import Any

from ..._tables.typed import Table
from ..._values.types.annotations import analyze_type
from .atomic_classes import has_parts
from .interface import Interface
lazy from ..._values.types.any_as_json import with_any_as_json


class Benefit(enum.Enum):
    """The problems that a datastore does not have."""

    ANY_CODE = "only the leader runs commands, so they need not be deterministic"
    ANY_TYPE = "Any stands for JSON"
    EDITS = "edited commands and added fields need only a restart"
    INDEXES = "tables can have indexes"
    LARGE_COMMANDS = "such a command is rejected"
    REJECTIONS = "any exception only undoes and rejects the command"

    @property
    def hint(self) -> str:
        """One sentence without a full stop."""
        return f"In a Datastore, {self.value}; a deployed class becomes one through a migration with `before=`"


def with_hint(text: str, benefit: Benefit, newest: Interface) -> str:
    """Adds the sentence if the class could be a datastore. Mutable fields are no obstacle, because they can become tables."""
    has_table_subclass = any(table.cls is not Table for table in newest.layout.tables.values())
    if has_parts(newest.layout) or has_table_subclass or derives_from_kit_class(newest.cls):
        return text

    hint = newest.cls.__raftify_rules__.datastore_hint(benefit)
    return f"{text}. {hint}" if hint else text


def derives_from_kit_class(cls: type[Any]) -> bool:
    return any(base.__module__.startswith("raftify_ffi.kit.") for base in cls.__mro__)


def are_rejected_only_for_any(annotations: Iterable[Any]) -> bool:
    """Returns whether a datastore accepts these types, although other classes do not."""
    rejected = [one for one in annotations if not _is_supported(one)]
    return bool(rejected) and all(_is_supported(with_any_as_json(one)) for one in rejected)


def _is_supported(annotation: Any) -> bool:
    try:
        analyze_type(annotation)
    except TypeError:
        return False
    return True
