"""Clients and the comparison of schemas read type text with the same parser."""

import msgspec
import pytest

from raftify_ffi._classes.versions.differences import Schema, schema_changes
from raftify_ffi._values.types.type_text import type_of


def changes(old, new):
    schemas = [Schema("Shop", {"item": text}, {}) for text in (old, new)]
    return [change.text for change in schema_changes(*schemas, 2)]


@pytest.mark.parametrize("name", ["a-b", "a, b", "a=b", "a(b", "a | b"])
def test_a_field_name_may_contain_punctuation(name):
    old = f"{{{name}: int}}"
    assert msgspec.convert({name: 1}, type_of(old)) == {name: 1}
    assert changes(old, f"{{{name}: str}}") == [f"`Shop.item.{name}` was int, and is now str"]


@pytest.mark.parametrize("text", ["Later[int]", "list[int", "{a", "int)", "3D"])
def test_unknown_or_malformed_text_has_no_type_but_can_be_compared(text):
    with pytest.raises(ValueError, match="type"):
        type_of(text)
    assert changes(text, "int") == [f"`Shop.item` was {text}, and is now int"]
