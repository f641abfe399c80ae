"""The keys with which a snapshot stores a pydantic model that differs from its declared type (`exact_models.py`)."""

from typing import Any, Final

from msgspec import msgpack

#: Maps the fields that hold a default outside their type to its encoding. The model's map omits these fields.
DEFAULTS_KEY: Final = "__defaults__"
#: Present if the model is an instance of the generic class, without the declared type arguments.
GENERIC_KEY: Final = "__generic__"
MARK_TYPES: Final = {DEFAULTS_KEY: dict[str, bytes], GENERIC_KEY: bool}

_ENCODED_KEYS: Final = tuple(map(msgpack.encode, MARK_TYPES))


def may_have_marks(data: Any) -> bool:
    return any(map(bytes(data).__contains__, _ENCODED_KEYS))
