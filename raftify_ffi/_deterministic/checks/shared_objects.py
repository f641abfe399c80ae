"""Finds mutable objects that a state holds twice. A restore makes two objects of each."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from ..._checks.mistakes.silencing import is_field_silenced
from ..._classes.host.findings import Check, Finding, Findings
from ..._classes.snapshot.framing import Pacer
from .object_walk import Group, Place, groups_in_state, is_mutable


async def check_shared_objects(state: Any, findings: Findings) -> None:
    """No command may run meanwhile."""
    pacer = Pacer()
    for found in find_shared_objects(state):
        findings.add(found)
        await pacer.rest()


def find_shared_objects(state: Any) -> Iterator[list[Finding]]:
    """Yields what each short step has found. The state must not change meanwhile."""
    first_places: dict[int, Place] = {}
    visited = []  # these references keep the ids unique
    with suppress(Exception):  # the snapshot reports an invalid state
        for group in groups_in_state(state):
            cls: Any = group.cls
            if group.place.is_below_hook or not is_mutable(cls):  # the hook may share it again
                yield []
                continue

            visited.append(group)
            earlier_places = _remove_known_objects(group, first_places)
            yield [one for first in earlier_places for one in _findings(first, group.place, cls.__name__)]


def _remove_known_objects(group: Group, first_places: dict[int, Place]) -> list[Place]:
    """Returns where they were first found. What they contain is shared too, and needs no warning of its own."""
    earlier_places = []
    new_objects = []
    for value in group.objects:
        if (first := first_places.get(id(value))) is None:
            first_places[id(value)] = group.place
            new_objects.append(value)
        else:
            earlier_places.append(first)

    group.objects[:] = new_objects
    return list(dict.fromkeys(earlier_places))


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
