"""Describes a stored type as plain data. A datastore's schema records it, and admins get it for every class."""

import json
from typing import Any, Final

import msgspec

TABLE: Final = "Table"
OUTBOX: Final = "Outbox"
NONE: Final = "None"
RECORD: Final = "record"
VALUES: Final = "values"
VARIABLE_TUPLE: Final = "tuple..."


class Member(msgspec.Struct, omit_defaults=True):
    """One member of a union. Any other type is a union with one member."""

    kind: str
    #: The types within a container or a table.
    items: list[list[Member]] = []
    #: For an enum or a `Literal`: its values, and the names that any of them have had. A `Flag` has only names.
    values: list[Any] = []
    names: dict[str, Any] = {}
    #: For a record. They are sorted by name, unless it is encoded as an array.
    fields: list[Field] = []
    tag: tuple[str, Any] | None = None
    is_array: bool = False
    is_model: bool = False
    #: The name of a record's class. Only `OwnSchema` and a listing for admins have it. It is never recorded.
    class_name: str = ""
    #: Whether its JSON form hides a secret. It is never recorded either.
    is_masked: bool = False

    @property
    def identity(self) -> tuple[str, bool, str]:
        """Tells the members of a union apart, and sorts them."""
        return self.kind, self.is_array, json.dumps(self.tag)


class Field(msgspec.Struct, omit_defaults=True):
    """A field of the class or of a record."""

    name: str
    type: list[Member]
    #: Its first constant default, encoded.
    default: bytes | None = None
    #: Whether a record may lack it, in a `TypedDict` or because its default is `UNSET`.
    is_optional: bool = False
    #: Whether this release has given up the values. Only a merged schema has it, and it is never recorded.
    is_retired: bool = False
    #: Its name in the code, if that is another one. Only `OwnSchema` has it.
    declared_name: str = ""

    @property
    def attribute(self) -> str:
        return self.declared_name or self.name

    @property
    def is_table(self) -> bool:
        return self.type[0].kind == TABLE

    @property
    def is_outbox(self) -> bool:
        return self.type[0].kind == OUTBOX


def sorted_values(values: list[Any]) -> list[Any]:
    """Returns each value of an enum or a `Literal` once."""
    by_text = {json.dumps(value): value for value in values}
    return [by_text[text] for text in sorted(by_text)]


def type_text(members: list[Member]) -> str:
    """Returns a type as text, for messages. `type_text.type_of` can parse that of a table's key."""
    return " | ".join(map(_member_text, members))


def _member_text(member: Member) -> str:
    if member.kind == VALUES:
        return " | ".join(map(json.dumps, member.values))
    if member.kind == RECORD:
        tag = [] if member.tag is None else [f"{member.tag[0]}={json.dumps(member.tag[1])}"]
        inner = ", ".join(tag + [f"{one.name}{'?' * one.is_optional}: {type_text(one.type)}" for one in member.fields])
        return f"({inner})" if member.is_array else f"{'model ' * member.is_model}{{{inner}}}"

    inner = ", ".join(map(type_text, member.items))
    if member.kind == VARIABLE_TUPLE:
        return f"tuple[{inner}, ...]"
    return f"{member.kind}[{inner}]" if inner else member.kind
