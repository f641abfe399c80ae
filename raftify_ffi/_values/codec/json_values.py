"""Checks or converts the values whose declared type is `Json`, or in a datastore `Any`.

The decoder cannot do that, because the encoder has turned a `UUID` into a string by then, and a tuple into a list.
"""

import enum
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from msgspec import inspect as seen

from ..._util.canonical import SETS
from ..._util.numpy_numbers import without_numpy
from ..types.converted_types import DefaultAsJson
from ..types.json_type import MAX_DEPTH
from ..types.type_info import all_types, bare
from .compare import field_names, is_model_class
from .item_types import is_json, member_for, step_to, type_of_item
from .rebuilding import with_items

#: Takes a value and its place, such as `['tags'][0]`, and returns the value to use instead.
_Visit = Callable[[Any, str], Any]

_SCALARS: Final = (type(None), int, float, str)
_PARAMETER_ADVICE: Final = "A datastore ignores the default of a type parameter, so give the class its type argument"
#: How to write a value as JSON, by its class.
_ADVICE: Final[list[tuple[Any, str]]] = [
    ((UUID, Decimal), "str(value)"),
    ((date, time), "value.isoformat()"),
    (enum.Enum, "member.value"),
    (tuple, "list(value)"),
    (SETS, "sorted(value)"),
    ((bytes, bytearray, memoryview), "value.hex()"),
]


class JsonValues:
    """Visits the `Json` within the values of one type. It skips invalid parts, which the decoder rejects."""

    def __init__(self, info: seen.Type) -> None:
        self._info = info
        self._with_json = {id(one) for one in all_types(info) if any(map(is_json, all_types(one)))}

    def check(self, value: Any, place: str = "") -> None:
        """Raises `TypeError` unless each of them would be restored as an equal value."""
        self._visit(self._info, value, place, _checked, _check_key)

    def converted(self, value: Any, *, dumps_models: bool) -> Any:
        """Returns the value with whatever the encoder would not turn into JSON converted."""

        def convert(json: Any, _: str) -> Any:
            if isinstance(json, datetime):
                return json.isoformat()  # the encoder would write a timestamp
            if dumps_models and is_model_class(type(json)):
                return json.model_dump(mode="json")
            return with_items(json, lambda _, item: convert(item, ""))

        return self._visit(self._info, value, "", convert, lambda key, place: None)

    def _visit(self, info: seen.Type, value: Any, place: str, visit: _Visit, visit_key: _Visit) -> Any:
        if id(info) not in self._with_json:
            return value
        member = member_for(info, value)
        if member is None:
            return value
        if is_json(member):
            try:
                return visit(value, place)
            except TypeError as error:
                if isinstance(member, DefaultAsJson):
                    raise TypeError(f"{error}. {_PARAMETER_ADVICE}") from None
                raise

        has_json_keys = isinstance(member, seen.DictType) and _is_json_object(member)

        def visit_item(key: Any, item: Any) -> Any:
            if has_json_keys:
                visit_key(key, place)
            inner = type_of_item(member, value, key)
            if inner is None:
                return item
            return self._visit(inner, item, place + step_to(value, key), visit, visit_key)

        return with_items(value, visit_item)


def _is_json_object(info: seen.DictType) -> bool:
    return isinstance(bare(info.key_type), seen.StrType) and is_json(bare(info.value_type))


def _checked(value: Any, place: str, depth: int = 0) -> Any:
    if isinstance(without_numpy(value), _SCALARS) or depth > MAX_DEPTH:
        return value

    if isinstance(value, dict):
        for key, item in value.items():
            _check_key(key, place)
            _checked(item, f"{place}[{key!r}]", depth + 1)
    elif isinstance(value, list):
        for index, item in enumerate(value):
            _checked(item, f"{place}[{index}]", depth + 1)
    else:
        raise TypeError(
            f"Json cannot hold {type(value).__name__}{_at(place)}, because it would not be restored as such; "
            f"{_advice_for(value)}"
        )
    return value


def _check_key(key: Any, place: str) -> None:
    if not isinstance(key, str):
        raise TypeError(
            f"the keys of a dict in Json must be strings, but one{_at(place)} is {type(key).__name__}; convert them "
            "with str(), or declare their type"
        )


def _at(place: str) -> str:
    return f" at `{place:.200}`" if place else ""


def _advice_for(value: Any) -> str:
    cls: Any = type(value)
    conversion = next((text for classes, text in _ADVICE if isinstance(value, classes)), None)
    if is_model_class(cls):
        conversion = 'value.model_dump(mode="json")'
    elif field_names(cls) is not None:
        conversion = "msgspec.json.decode(msgspec.json.encode(value))"

    if conversion is None:
        return "convert it to None, bool, int, float, str, list or dict"
    return f"write `{conversion}`, or declare its type"
