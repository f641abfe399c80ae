"""The keyword `retired=` of a datastore: checks its entries, and names the records to which they refer."""

import difflib
from collections.abc import Iterator
from typing import Any, Final

from msgspec.structs import replace

from ..._values.types.stored_types import RECORD, Field, Member
from ..state.schema import Schema
from .merging import Difference, Edit

#: How alike two names must be, for one to count as a misspelling of the other.
_MIN_SIMILARITY: Final = 0.65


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


def misspelled_entries(entries: frozenset[str], differences: list[Difference]) -> list[str]:
    """Returns a message for each entry that matches nothing, but resembles something that the release lacks.

    It is only a hint: a new cluster has no data for a correct entry, and a release lacks things after a rollback.
    """
    matched = {one.entry for one in differences if one.edit is Edit.RETIRED}
    missing = sorted({entry for one in differences if one.edit is Edit.MISSING for entry in one.to_retire})
    return [
        f"retired= lists {entry!r}, which matches nothing that is stored; did you mean {' or '.join(map(repr, meant))}?"
        for entry in sorted(entries - matched)
        if (meant := _similar_entries(entry, missing))
    ]


def _similar_entries(entry: str, candidates: list[str]) -> list[str]:
    """Compares only the names of the fields, because the entry may lack its record or have the wrong one."""
    names = {one: one.split(".", 1)[-1].lower() for one in (entry, *candidates)}
    closest = difflib.get_close_matches(names[entry], [names[one] for one in candidates], 1, _MIN_SIMILARITY)
    return [one for one in candidates if names[one] in closest]


def with_class_names(stored: list[Field], own: list[Field]) -> list[Field]:
    """Gives each stored record the name of this release's class for it, with which its entries begin."""
    own_types = {field.name: field.type for field in own}
    return [replace(field, type=_named_members(field.type, own_types.get(field.name, []))) for field in stored]


def _named_members(stored: list[Member], own: list[Member]) -> list[Member]:
    own_members = {one.identity: one for one in own}
    named = []
    for member in stored:
        declared = own_members.get(member.identity)
        if declared is not None and len(declared.items) == len(member.items):
            items = list(map(_named_members, member.items, declared.items))
            fields = with_class_names(member.fields, declared.fields)
            member = replace(member, items=items, fields=fields, class_name=declared.class_name)
        named.append(member)
    return named


def _records_in(members: list[Member]) -> Iterator[Member]:
    for member in members:
        if member.kind == RECORD:
            yield member
        for inner in (*member.items, *(field.type for field in member.fields)):
            yield from _records_in(inner)
