"""Compares a release's types with the recorded schema, and merges the two. This does no I/O, and needs no class."""

import enum
import json
from typing import Any, NamedTuple

from msgspec.structs import replace

from ..._values.types.stored_types import NONE, TABLE, VALUES, Field, Member, sorted_values, type_text
from ..state.schema import OwnSchema, Schema


class Edit(enum.Enum):
    """How a release differs from the recorded schema at one place."""

    #: It has a table, a field or a value that is not recorded.
    ADDED = enum.auto()
    #: It lacks one, as after a rollback, or requires a field that may be absent.
    MISSING = enum.auto()
    #: It lacks a table or a field, and lists it in `retired=`.
    RETIRED = enum.auto()
    #: It adds one and lacks another. The merged schema has both.
    POSSIBLE_RENAME = enum.auto()
    #: It adds a field for which the existing data has no value.
    NO_DEFAULT = enum.auto()
    #: Only a migration can make the data fit.
    CHANGED = enum.auto()


class Difference(NamedTuple):
    edit: Edit
    #: The tables or other fields of the class that contain the place.
    fields: tuple[str, ...]
    text: str
    #: The entries of `retired=` that would give up what the release lacks, if that is possible.
    to_retire: tuple[str, ...] = ()
    #: For `RETIRED`: the entry of `retired=`.
    entry: str = ""

    @property
    def is_conflict(self) -> bool:
        """Whether the release cannot use these fields at all."""
        return self.edit in (Edit.NO_DEFAULT, Edit.CHANGED)

    @property
    def is_narrowing(self) -> bool:
        """Whether the release lacks only a value, so that the rows decide whether it can read them."""
        return self.edit is Edit.MISSING and not self.to_retire

    @property
    def loses_data(self) -> bool:
        """Whether a migration could not read all of the data, if this release were its `before=` class."""
        return self.is_conflict or (self.edit is Edit.MISSING and not self.is_narrowing)

    @property
    def removes_value(self) -> bool:
        """Whether the release lacks an enum member, a `Literal` value or None."""
        return self.edit is Edit.MISSING and not self.to_retire

    @property
    def prevents_start(self) -> bool:
        return self.is_conflict or self.edit is Edit.POSSIBLE_RENAME


class Merged(NamedTuple):
    #: The recorded schema with the release's additions, and with `is_retired`. A table or a field of the class that has a
    #: conflict is as recorded, or absent.
    schema: Schema
    differences: list[Difference]


def merge(recorded: Schema, own: OwnSchema) -> Merged:
    """What is recorded never changes, so the first default of a field wins."""
    old_fields, new_fields = (_by_name(one.fields + one.outboxes) for one in (recorded, own.schema))
    fields, differences = [], []
    added, missing = [], []

    for name in sorted(old_fields.keys() | new_fields.keys()):
        old, new = old_fields.get(name), new_fields.get(name)
        where = f"{own.class_name}.{name if new is None else new.attribute}"
        merger = _FieldMerger(name, own.retired)
        if old is not None and new is not None:
            merged = merger.merge_field(where, old, new)
            fields.append(old if merger.has_conflict else merged)
        elif old is not None:
            fields.append(old)
            missing += [name] if merger.note_missing(where, name) is Edit.MISSING else []
        elif new is not None and merger.note_added(where, new) is Edit.ADDED:
            fields.append(_plain_field(new))
            added.append(name)
        differences += merger.differences

    if added and missing:
        text = _rename_text(own.class_name, added, missing)
        differences.append(Difference(Edit.POSSIBLE_RENAME, tuple(added), text, tuple(missing)))
    outboxes = [one for one in fields if one.is_outbox]
    return Merged(Schema([one for one in fields if not one.is_outbox], outboxes), differences)


def as_recorded(schema: Schema) -> Schema:
    """Removes what concerns only this release."""
    return Schema(list(map(_plain_field, schema.fields)), list(map(_plain_field, schema.outboxes)))


def _plain_field(field: Field) -> Field:
    return replace(field, type=_plain_type(field.type), is_retired=False, declared_name="")


def _plain_type(members: list[Member]) -> list[Member]:
    return [
        replace(one, items=list(map(_plain_type, one.items)), fields=list(map(_plain_field, one.fields)), class_name="")
        for one in members
    ]


class _FieldMerger:
    """Merges the types within one table, or one other field of the class."""

    def __init__(self, name: str, retired: frozenset[str]) -> None:
        self._name = name
        self._retired = retired
        self.differences: list[Difference] = []

    @property
    def has_conflict(self) -> bool:
        return any(one.is_conflict for one in self.differences)

    def _note(self, edit: Edit, text: str, *to_retire: str) -> Edit:
        self.differences.append(Difference(edit, (self._name,), text, to_retire))
        return edit

    def note_added(self, where: str, field: Field) -> Edit:
        if field.is_table or field.is_outbox or _can_be_absent(field):
            return self._note(Edit.ADDED, f"{where} was added")
        return self._note(Edit.NO_DEFAULT, f"{where} was added without a constant default")

    def note_missing(self, where: str, entry: str) -> Edit:
        if entry in self._retired:
            self.differences.append(Difference(Edit.RETIRED, (self._name,), f"{where} is retired", entry=entry))
            return Edit.RETIRED
        return self._note(Edit.MISSING, f"{where} is not declared", entry)

    def merge_field(self, where: str, old: Field, new: Field) -> Field:
        if old.is_optional != new.is_optional:
            edit = Edit.CHANGED if _can_be_absent(new) else Edit.MISSING  # a default would hide that a row lacks it
            self._note(edit, f"{where} has become {'optional' if new.is_optional else 'required'}")
        default = new.default if old.default is None else old.default
        return replace(old, type=self._merge_type(where, old.type, new.type), default=default)

    def _merge_type(self, where: str, recorded: list[Member], own: list[Member], is_key: bool = False) -> list[Member]:
        if not _are_compatible(recorded, own, is_key):
            self._note(Edit.CHANGED, f"{where} was {type_text(recorded)}, but is now {type_text(own)}")
            return recorded

        old_members, new_members = ({one.identity: one for one in members} for members in (recorded, own))
        merged = []
        for identity in sorted(old_members.keys() | new_members.keys()):
            either = old_members.get(identity) or new_members[identity]
            old, new = (members.get(identity, Member(either.kind)) for members in (old_members, new_members))
            if either.kind == VALUES:
                merged.append(self._merge_values(where, old, new))
            elif identity not in old_members:
                self._note(Edit.ADDED, f"{where} has gained the value None")
                merged.append(new)
            elif identity not in new_members:
                self._note(Edit.MISSING, f"{where} lacks the value None")
                merged.append(old)
            else:
                items = self._merge_items(where, old, new, is_key)
                fields, names = self._merge_record(where, old, new), self._merge_names(where, old, new)
                merged.append(replace(old, items=items, fields=fields, names=names))
        return merged

    def _merge_items(self, where: str, old: Member, new: Member, is_key: bool) -> list[list[Member]]:
        if old.kind == TABLE:
            key = self._merge_type(f"the key of {where}", old.items[0], new.items[0], is_key=True)
            return [key, self._merge_type(f"{where}[…]", old.items[1], new.items[1])]
        return [self._merge_type(f"{where}[…]", *pair, is_key) for pair in zip(old.items, new.items)]

    def _merge_values(self, where: str, old: Member, new: Member) -> Member:
        old_texts, new_texts = (set(map(json.dumps, one.values)) for one in (old, new))
        added, missing = sorted(new_texts - old_texts), sorted(old_texts - new_texts)
        names = self._merge_names(where, old, new)

        for text in added:
            self._note(Edit.ADDED, f"{where} has gained the value {text}")
        for text in missing:
            self._note(Edit.MISSING, f"{where} lacks the value {text}")
        if added and missing and not _renumbered(old, new):
            self._note(Edit.POSSIBLE_RENAME, _rename_text(where, added, missing))
        return replace(old, values=sorted_values(old.values + new.values), names=names)

    def _merge_names(self, where: str, old: Member, new: Member) -> dict[str, Any]:
        for name in _renumbered(old, new):
            first, now = old.names[name], new.names[name]
            self._note(
                Edit.CHANGED, f"the enum member {name} in {where} has changed its value from {first!r} to {now!r}"
            )
        return dict(sorted((new.names | old.names).items()))

    def _merge_record(self, where: str, old: Member, new: Member) -> list[Field]:
        old_fields, new_fields = _by_name(old.fields), _by_name(new.fields)
        names = list(old_fields | new_fields)
        fields, added, missing = [], [], []

        for name in names if old.is_array else sorted(names):
            entry = f"{new.class_name}.{name}"
            place = f"{where}.{new_fields[name].attribute if name in new_fields else name}"
            if name not in old_fields:
                fields.append(_plain_field(new_fields[name]))
                added += [name] if self.note_added(place, new_fields[name]) is Edit.ADDED else []
            elif name in new_fields:
                fields.append(self.merge_field(place, old_fields[name], new_fields[name]))
            elif _can_be_absent(old_fields[name]):
                is_retired = self.note_missing(place, entry) is Edit.RETIRED
                fields.append(replace(old_fields[name], is_retired=is_retired))
                missing += [] if is_retired else [name]
            elif entry in self._retired:
                self._note(
                    Edit.CHANGED,
                    f"{place} is retired, but has no constant default, which older releases need for new rows (first "
                    "deploy a release that gives it one, and let that run a command)",
                )
            else:
                self._note(Edit.CHANGED, f"{place} was removed, but has no constant default")

        if added and missing:
            entries = [f"{new.class_name}.{name}" for name in missing]
            self._note(Edit.POSSIBLE_RENAME, _rename_text(f"{new.class_name} in {where}", added, missing), *entries)
        return fields


def _renumbered(old: Member, new: Member) -> list[str]:
    return [name for name, value in new.names.items() if old.names.get(name, value) != value]


def _by_name(fields: list[Field]) -> dict[str, Field]:
    return {one.name: one for one in fields}


def _can_be_absent(field: Field) -> bool:
    return field.default is not None or field.is_optional


def _rename_text(where: str, added: list[str], missing: list[str]) -> str:
    return f"{where} adds {', '.join(added)} and lacks {', '.join(missing)}, which may be a rename"


def _are_compatible(recorded: list[Member], own: list[Member], is_key: bool) -> bool:
    """Whether two unions differ at most in None, in values, and within their members. A key can only differ in values."""
    old_members, new_members = ({one.identity: one for one in members} for members in (recorded, own))
    shared = old_members.keys() & new_members.keys()
    unshared_kinds = {one.kind for one in (*recorded, *own) if one.identity not in shared}
    if not shared or not unshared_kinds <= (set() if is_key else {NONE, VALUES}):
        return False
    return all(_have_same_outline(old_members[identity], new_members[identity]) for identity in shared)


def _have_same_outline(old: Member, new: Member) -> bool:
    """A record that is encoded as an array must keep the order of its fields, and can only gain some at its end."""
    if old.is_array:
        own_order = [one.name for one in new.fields]
        merged_order = [name for name in _by_name([*old.fields, *new.fields]) if name in own_order]
        if own_order != merged_order:
            return False
    return len(old.items) == len(new.items) and old.is_model == new.is_model
