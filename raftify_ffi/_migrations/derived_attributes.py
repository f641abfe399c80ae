"""Rebuilds what a record derives from its fields, which may be objects that an undo log cannot save."""

import inspect
from functools import cached_property
from typing import Any

from msgspec import Struct, structs

from .._apply.faults import is_node_fault
from .._values.codec.compare import difference, extra_slots, field_names


def derive_again(record: Any) -> dict[str, Any]:
    """Runs `__post_init__` as a restore does, and returns the attributes to keep. The caller must
    undo its other changes, and then call `keep_derived`.
    """
    if not hasattr(record, "__post_init__"):
        return {}

    try:
        fields = {name: getattr(record, name) for name in field_names(type(record)) or ()}
        attributes = getattr(record, "__dict__", {})
        for name in attributes.keys() - fields.keys():
            del attributes[name]
        record.__post_init__()

        names = (attributes.keys() - fields.keys()).union(extra_slots(type(record)))
        kept = {name: getattr(record, name) for name in names if hasattr(record, name)}
        # A derived attribute may refer to an equal copy of a field.
        for name, value in fields.items():
            current = getattr(record, name)
            if current is not value and not difference(value, current):
                kept[name] = current
    except Exception as error:
        if is_node_fault(error):
            raise
        return {}  # the record was invalid before the activation
    return kept


def keep_derived(record: Any, derived: dict[str, Any]) -> None:
    attributes = getattr(record, "__dict__", {})
    for name in list(attributes):
        if isinstance(inspect.getattr_static(type(record), name, None), cached_property):
            del attributes[name]

    assign: Any = structs.force_setattr if isinstance(record, Struct) else object.__setattr__
    for name, value in derived.items():
        assign(record, name, value)
