"""The parser of the type text that `annotations.py` produces.

It accepts any name, because the text may name a part, or a type of a later release.
"""

import json
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

_NAME: Final = re.compile(r"(?:(?!, | \| )[^\[\](){}])*")
_VALUE_START: Final = re.compile(r'["\-0-9]')
#: A field's name may contain ": " too. Its type starts after the last one, unless punctuation comes between them.
_FIELD_NAME: Final = re.compile(r'(.*?): (?![^"\[\](){},|]*: )', re.DOTALL)
_TAG_FIELD: Final = re.compile(r'((?:(?!: ).)*?)=(?=(?:"(?:\\.|[^"\\])*"|-?\d+)[,)}])')
_value_at: Final = json.JSONDecoder().raw_decode


class TypeSyntax(NamedTuple):
    """A type, as a union of its members. Most types have one."""

    text: str
    members: list[Member]


class Value(NamedTuple):
    """One string or number of an enum or a `Literal`."""

    text: str
    value: Any


class Named(NamedTuple):
    """A scalar, a collection, a part, the `...` of a tuple, or the `true`, `false` or `null` of a `Literal`."""

    text: str
    name: str
    #: The types in square brackets. None if it has no brackets.
    items: list[TypeSyntax] | None
    constraints: dict[str, Any]


class Record(NamedTuple):
    """The fields of a class, or the arguments of a method."""

    text: str
    #: The name of an optional field ends with `?`.
    fields: dict[str, TypeSyntax]
    #: The field and the value of a Struct's tag.
    tag: tuple[str, Any] | None
    #: Whether it is in parentheses. Such a class is encoded by position, without its fields' names.
    is_ordered: bool


Member = Value | Named | Record


def parse_type(text: str) -> TypeSyntax:
    """Raises `ValueError` if the text is malformed."""
    return _Parser(text).last_type()


def parse_signature(text: str) -> tuple[Record, TypeSyntax]:
    """Returns the arguments and the result of a method. Raises `ValueError` if the text is malformed."""
    parser = _Parser(text)
    arguments = parser.record()
    parser.expect(" -> ")
    return arguments, parser.last_type()


class _Parser:
    """A recursive descent parser."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.at = 0

    def next_is(self, part: str) -> bool:
        """Consumes `part` if it comes next, and returns whether it did."""
        found = self.text.startswith(part, self.at)
        self.at += len(part) if found else 0
        return found

    def expect(self, part: str) -> None:
        if not self.next_is(part):
            raise ValueError(f"{self.text!r} is not a valid type: expected {part!r} at position {self.at}")

    def until(self, separator: str) -> str:
        """Returns the text before the next separator, and consumes both."""
        found = self.text[self.at :].partition(separator)[0]
        self.at += len(found)
        self.expect(separator)
        return found

    def field_name(self) -> str:
        found = _FIELD_NAME.match(self.text, self.at)
        if found is None:
            raise ValueError(f"{self.text!r} is not a valid type: expected a field at position {self.at}")
        self.at = found.end()
        return found[1]

    def entries(self, end: str) -> Iterator[int]:
        """Yields the number of each entry of a comma-separated list. The caller consumes the entry."""
        number = 0
        while not self.next_is(end):
            if number:
                self.expect(", ")
            yield number
            number += 1

    def value(self) -> Any:
        value, self.at = _value_at(self.text, self.at)
        return value

    def last_type(self) -> TypeSyntax:
        parsed = self.union()
        if self.at != len(self.text):
            raise ValueError(f"{self.text!r} is not a valid type: unexpected text at position {self.at}")
        return parsed

    def union(self) -> TypeSyntax:
        start = self.at
        members = [self.member()]
        while self.next_is(" | "):
            members.append(self.member())
        return TypeSyntax(self.text[start : self.at], members)

    def member(self) -> Member:
        start = self.at
        if _VALUE_START.match(self.text, start):
            value = self.value()
            return Value(self.text[start : self.at], value)
        if self.text.startswith(("{", "("), start):
            return self.record()
        return self.named()

    def named(self) -> Named:
        start = self.at
        found = _NAME.match(self.text, start)
        name = found[0] if found else ""
        self.at += len(name)

        items = None
        if self.next_is("["):
            items = [self.union() for _ in self.entries("]")]

        constraints = {}
        if self.next_is("("):
            constraints = {self.until("="): self.value() for _ in self.entries(")")}
        return Named(self.text[start : self.at], name, items, constraints)

    def record(self) -> Record:
        start = self.at
        is_ordered = self.next_is("(")
        if not is_ordered:
            self.expect("{")

        fields = {}
        tag = None
        for number in self.entries(")" if is_ordered else "}"):
            if number == 0 and (found := _TAG_FIELD.match(self.text, self.at)):
                self.at = found.end()
                tag = found[1], self.value()
            else:
                name = self.field_name()
                fields[name] = self.union()
        return Record(self.text[start : self.at], fields, tag, is_ordered)
