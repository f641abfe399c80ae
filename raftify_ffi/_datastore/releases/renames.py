"""Finds the fields of a release that may be recorded ones under another name. It only serves advice."""

from typing import NamedTuple

from msgspec.structs import replace

from ..._values.types.stored_types import Field, Member
from ..state.schema import OwnSchema, Schema
from .merging import merge


class Rename(NamedTuple):
    #: The name of the class or record, and that of its field.
    owner: str
    name: str
    #: The recorded fields that it may be, the likeliest first.
    candidates: tuple[str, ...]
    #: Whether another added field could be one of those too.
    has_rival: bool

    @property
    def is_certain(self) -> bool:
        return len(self.candidates) == 1 and not self.has_rival


def likely_renames(recorded: Schema, own: OwnSchema) -> tuple[list[Rename], OwnSchema]:
    """Returns them, and the release as it would be with a marker for each."""
    finder = _Finder(own.retired)
    old, new = (one.fields + one.outboxes for one in (recorded, own.schema))
    fields = finder.fields(Member("", fields=old), Member("", fields=new, class_name=own.class_name), prefix="")

    schema = Schema([one for one in fields if not one.is_outbox], [one for one in fields if one.is_outbox])
    return list({one[:2]: one for one in finder.renames}.values()), replace(own, schema=schema)


def fits(old: Field, new: Field, retired: frozenset[str]) -> bool:
    """Whether a release could start with the new field in place of the old one."""
    own = OwnSchema("", Schema([replace(new, name=old.name)]), retired)
    return not any(one.prevents_start for one in merge(Schema([old]), own).differences)


class _Finder:
    """Its methods return the release's types with the recorded names."""

    def __init__(self, retired: frozenset[str]) -> None:
        self._retired = retired
        self.renames: list[Rename] = []

    def fields(self, old: Member, new: Member, prefix: str) -> list[Field]:
        """`prefix` begins the entries of `retired=` for these fields."""
        recorded, declared = ({one.name: one for one in record.fields} for record in (old, new))
        missing = [one for one in old.fields if one.name not in declared and prefix + one.name not in self._retired]
        candidates = {
            field.name: self._candidates(field, old.fields[position : position + 1] if old.is_array else missing)
            for position, field in enumerate(new.fields)
            if field.name not in recorded
        }

        sources = {name: name for name in declared if name in recorded}
        for name, found in candidates.items():
            found = [one for one in found if recorded[one] in missing]
            if unclaimed := [one for one in found if one not in sources.values()]:
                sources[name] = unclaimed[0]
            if found:
                has_rival = any(set(found) & set(others) for other, others in candidates.items() if other != name)
                self.renames.append(Rename(new.class_name, declared[name].attribute, tuple(found), has_rival))
        return [self._field(recorded[sources[one.name]], one) if one.name in sources else one for one in new.fields]

    def _candidates(self, field: Field, missing: list[Field]) -> list[str]:
        """A rename rarely changes the default too."""
        fitting = [one for one in missing if fits(one, _Finder(self._retired)._field(one, field), self._retired)]
        return [one.name for one in [one for one in fitting if one.default == field.default] or fitting]

    def _field(self, old: Field, new: Field) -> Field:
        return replace(new, name=old.name, declared_name=new.attribute, type=self._type(old.type, new.type))

    def _type(self, recorded: list[Member], own: list[Member]) -> list[Member]:
        old_members = {_without_tag_field(one): one for one in recorded}
        return [self._member(old_members.get(_without_tag_field(one)), one) for one in own]

    def _member(self, old: Member | None, new: Member) -> Member:
        if old is None or len(old.items) != len(new.items):
            return new

        fields = self.fields(old, new, f"{new.class_name}.")
        names = {before.name: after.name for before, after in zip(new.fields, fields, strict=True)}
        tag = new.tag and (names.get(new.tag[0], new.tag[0]), new.tag[1])
        return replace(new, items=list(map(self._type, old.items, new.items)), fields=fields, tag=tag)


def _without_tag_field(member: Member) -> tuple[object, ...]:
    """Like `Member.identity`. The tag of a model may be a renamed field."""
    return member.kind, member.is_array, member.tag and member.tag[1]
