"""Turns the type text in the head of a state into the form that a datastore's schema has."""

from typing import Final

from ..._util.models import UNSET_KEY
from ..types.stored_types import NONE, RECORD, VALUES, VARIABLE_TUPLE, Field, Member, sorted_values
from ..types.type_syntax import Named, Record, TypeSyntax, Value, parse_type

_KINDS: Final = {"null": NONE, "frozendict": "dict"}
_BOOLS: Final = {"true": True, "false": False}


def members_of_text(text: str) -> list[Member]:
    """Drops the constraints. The kind of a part is the name of its class. Raises `ValueError` for a malformed text."""
    return _members(parse_type(text))


def _members(syntax: TypeSyntax) -> list[Member]:
    members, values = [], []
    for one in syntax.members if syntax.text else ():  # an enum may have no value in this version of the class
        if isinstance(one, Value):
            values.append(one.value)
        elif isinstance(one, Record):
            members.append(_record(one))
        elif one.text in _BOOLS:
            values.append(_BOOLS[one.text])
        else:
            members.append(_named(one))

    if values:
        members.append(Member(VALUES, values=sorted_values(values)))
    return sorted(members, key=lambda one: one.identity)


def _named(named: Named) -> Member:
    items = named.items or []
    if named.name == "tuple" and items and items[-1].text == "...":
        return Member(VARIABLE_TUPLE, [_members(items[0])])
    if named.name in ("list", "set", "frozenset") and not items:
        return Member(named.name, [[]])
    return Member(_KINDS.get(named.name, named.name), list(map(_members, items)))


def _record(record: Record) -> Member:
    fields = [
        Field(name.removesuffix("?"), _members(syntax), is_optional=name.endswith("?"))
        for name, syntax in record.fields.items()
        if name != f"{UNSET_KEY}?"
    ]
    is_model = len(fields) < len(record.fields)
    return Member(RECORD, fields=fields, tag=record.tag, is_array=record.is_ordered, is_model=is_model)
