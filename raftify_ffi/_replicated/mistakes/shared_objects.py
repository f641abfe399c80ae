"""Finds mutable objects that a state holds twice. A restore makes two objects of each."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from .findings import Check, Finding
from .object_walk import Place, is_mutable, objects_in_state
from .silencing import is_field_silenced

_VISITS_PER_STEP: Final = 256


def find_shared_objects(state: Any) -> Iterator[list[Finding]]:
    """Yields what each short step has found. The state must not change meanwhile."""
    first_places: dict[int, tuple[Place, Any]] = {}
    checked_fields: set[tuple[object, ...]] = set()
    #: The last object that was found again. Everything in it is shared too, and needs no warning of its own.
    shared_path = None

    with suppress(Exception):  # the snapshot reports an invalid state
        for count, (place, value) in enumerate(objects_in_state(state), 1):
            if count % _VISITS_PER_STEP == 0:
                yield []
            if shared_path is not None and place.path.startswith((f"{shared_path}.", f"{shared_path}[")):
                continue

            shared_path = None
            if place.is_below_hook or not is_mutable(value):  # the hook may share it again
                continue
            if id(value) not in first_places:
                first_places[id(value)] = place, value  # the reference keeps the id unique
                continue

            shared_path = place.path
            first, _ = first_places[id(value)]
            fields = first.owner, first.field, place.owner, place.field
            if fields not in checked_fields:
                checked_fields.add(fields)
                yield _findings(first, place, type(value).__name__)


def _findings(first: Place, second: Place, type_name: str) -> list[Finding]:
    if any(is_field_silenced(Check.SHARED, place.owner, place.field) for place in (first, second)):
        return []

    places = f"twice in {first.path}" if first.path == second.path else f"in both {first.path} and {second.path}"
    problem = f"the same {type_name} object is stored {places}, and a restart makes two objects of it"
    advice = (
        "A command that changes one of them then no longer changes the other. Store the object once, and its key in "
        "the other place. If the two should be independent, store a copy"
    )
    fields = sorted(f"{place.owner.__name__}.{place.field}" for place in (first, second))
    declaration = f"the declaration of {second.owner.__name__}.{second.field}"
    return [Finding(Check.SHARED, " ".join(fields), problem, advice, declaration)]
