"""Reading a state without its class, and the JSON form of its values."""

from ..inspection.json_form import JsonForm, json_form
from ..inspection.json_text import InvalidValue, MalformedJson, UnknownField, at, json_line, parse_json
from ..inspection.logged_entries import (
    Fields,
    changes_as_json,
    datastore_entry,
    fields_after,
    fields_in_state,
)
from ..inspection.recorded_state import RecordedState, recorded_state
from ..inspection.stored_field import Row, StoredField
from ..inspection.stored_state import StoredState
from ..table.byte_table import end_of_prefix

__all__ = [
    "Fields",
    "InvalidValue",
    "JsonForm",
    "MalformedJson",
    "RecordedState",
    "Row",
    "StoredField",
    "StoredState",
    "UnknownField",
    "at",
    "changes_as_json",
    "datastore_entry",
    "end_of_prefix",
    "fields_after",
    "fields_in_state",
    "json_form",
    "json_line",
    "parse_json",
    "recorded_state",
]
