"""Checks the keyword `retired=` of a datastore."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from .schema import RECORD, Member, Schema


def checked_entries(kind: str, retired: Any) -> frozenset[str]:
    """Raises `TypeError` unless the keyword's value is a collection of names."""
    is_collection = isinstance(retired, (list, tuple, set, frozenset))
    if not is_collection or not all(isinstance(entry, str) and entry for entry in retired):
        example = [retired] if isinstance(retired, str) and retired else ["old_table", "User.nick"]
        raise TypeError(f"class {kind}(retired={retired!r}): retired must be a list of names, such as {example!r}")
    return frozenset(retired)


def check_retired(kind: str, entries: frozenset[str], own: Schema) -> None:
    """Raises `TypeError` for an entry that cannot match anything. `own` must have the names of its classes.

    An entry need not be in the recorded schema, because a new cluster or an older backup has never had the field.
    """
    records = [record for field in own.fields for record in _records_in(field.type)]
    for entry in sorted(entries):
        if problem := _problem_of(entry, kind, own, records):
            raise TypeError(f"class {kind}: retired= lists {entry!r}, but {problem}")


def _problem_of(entry: str, kind: str, own: Schema, records: list[Member]) -> str:
    if "." not in entry:
        if not entry.isidentifier():
            return "that is not a name; write 'old_table' for a table or a field of the class, or 'User.nick' for a record's"
        is_declared = any(field.name == entry for field in own.fields)
        return f"{kind} still declares it; remove either the field or this entry" if is_declared else ""

    owners = [record for record in records if entry.startswith(f"{record.class_name}.")]
    if not owners:
        owner, _, name = entry.partition(".")
        if owner == kind:
            return f"a field of the class itself has no prefix; write {name!r}"
        known = ", ".join(sorted({record.class_name for record in records})) or "none"
        return f"{kind} stores no record named {owner} (its records: {known}); correct the name, or remove this entry"

    if all(entry in (f"{record.class_name}.{field.name}" for field in record.fields) for record in owners):
        return f"{owners[0].class_name} still declares it; remove either the field or this entry"
    return ""


def _records_in(members: list[Member]) -> Iterator[Member]:
    for member in members:
        if member.kind == RECORD:
            yield member
        for inner in (*member.items, *(field.type for field in member.fields)):
            yield from _records_in(inner)
