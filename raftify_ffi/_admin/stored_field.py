"""`StoredField`: a field of a class, with the JSON forms of its keys and values."""

from functools import cached_property
from typing import Any, NamedTuple

from .._tables.json_keys import KeyForm
from .._values.json.head_types import members_of_text
from .._values.json.json_form import JsonForm, json_form
from .._values.json.json_wrapped import masked
from .._values.types.stored_types import RECORD, TABLE, Member, type_text


class Row(NamedTuple):
    """An encoded row of a table."""

    key: bytes
    data: bytes
    #: For a table within a dict of parts: the keys that lead to its part, as JSON.
    at: tuple[Any, ...] = ()


class StoredField:
    def __init__(self, name: str, declared: list[Member] | str, *, shows_secrets: bool = False) -> None:
        """Takes the type from a datastore's schema, or the text from the head of another class's state."""
        self.name = name
        self._shows_secrets = shows_secrets
        self.type = members_of_text(declared) if isinstance(declared, str) else declared

        # Only a dict of parts can have a table within it.
        inner, part_keys = self.type, []
        while [one.kind for one in inner] == ["dict"]:
            part_key, inner = inner[0].items
            part_keys.append(part_key)

        self.is_table = [one.kind for one in inner] == [TABLE]
        self.key_type, self.value_type = inner[0].items if self.is_table else ([], self.type)
        self.part_keys = list(map(json_form, part_keys)) if self.is_table else []

    @cached_property
    def key(self) -> KeyForm:
        return KeyForm(self.key_type)

    @cached_property
    def value(self) -> JsonForm:
        """The form of a row, or of the field's value if it is not a table."""
        return json_form(self.value_type if self._shows_secrets else masked(self.value_type))

    def with_secrets(self) -> StoredField:
        """Returns the field for an export, which must restore them."""
        return StoredField(self.name, self.type, shows_secrets=True)

    @property
    def key_text(self) -> str:
        return type_text(self.key_type)

    @property
    def value_text(self) -> str:
        return type_text(self.value_type)

    @cached_property
    def records(self) -> list[Member]:
        """The records that a value can be."""
        return [one for one in self.value_type if one.kind == RECORD]

    def row_as_json(self, row: Row) -> dict[str, Any]:
        shown = {"key": self.key.to_json(row.key), "value": self.value.to_json(row.data)}
        return {"at": list(row.at), **shown} if row.at else shown
