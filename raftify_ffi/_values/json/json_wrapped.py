"""The JSON forms of URLs and secrets."""

from typing import Any, Final

from msgspec.structs import replace

from ..._util.wrapped_values import SECRET_NAMES, normalized_url
from ..types.stored_types import RECORD, Member
from .json_scalars import MemberForm, Str
from .json_text import InvalidValue

#: What is shown instead of a secret.
MASK: Final = "**********"
_SECRET: Final = "$secret"


def masked(members: list[Member]) -> list[Member]:
    """Returns a type whose JSON form shows no secrets."""
    return [
        replace(
            one,
            items=list(map(masked, one.items)),
            fields=[replace(field, type=masked(field.type)) for field in one.fields],
            is_masked=one.kind in SECRET_NAMES,
        )
        for one in members
    ]


def has_secrets(members: list[Member]) -> bool:
    inner = [types for one in members for types in (*one.items, *(field.type for field in one.fields))]
    return any(one.kind in SECRET_NAMES for one in members) or any(map(has_secrets, inner))


def without_secrets(value: Any, members: list[Member]) -> Any:
    """Masks JSON-like data wherever a member of the type has a secret. The data need not have that type."""
    if isinstance(value, dict):
        return {key: without_secrets(item, _types_at(members, key)) for key, item in value.items()}
    if isinstance(value, list):
        return [without_secrets(item, _types_at(members, index)) for index, item in enumerate(value)]

    is_secret = isinstance(value, (str, bytes)) and any(one.kind in SECRET_NAMES for one in members)
    return MASK if is_secret else value


def _types_at(members: list[Member], place: str | int) -> list[Member]:
    """Returns the types that a key or a position has in any of the members."""
    found: list[Member] = []
    for one in members:
        types: dict[str | int, list[Member]]
        if one.kind == RECORD and one.is_array:
            types = dict(enumerate((field.type for field in one.fields), start=one.tag is not None))
        elif one.kind == RECORD:
            types = {field.name: field.type for field in one.fields}
        elif one.kind == "tuple":
            types = dict(enumerate(one.items))
        else:
            types = {place: one.items[-1]} if one.items else {}
        found += types.get(place, [])
    return found


class Url(Str):
    def __init__(self, name: str) -> None:
        self._name = name

    def store(self, value: str) -> str:
        """Without pydantic, only the node checks it."""
        try:
            return normalized_url(self._name, super().store(value))
        except ImportError:
            return value
        except ValueError as error:
            raise InvalidValue(str(error)) from None


class Secret(MemberForm):
    """It rejects the mask, so that writing back a row that was shown cannot destroy its secret."""

    def __init__(self, plain: MemberForm, stored_class: type, *, is_masked: bool) -> None:
        self._plain, self._stored_class, self._is_masked = plain, stored_class, is_masked

    def holds(self, stored: Any) -> bool:
        return isinstance(stored, self._stored_class)

    def show(self, stored: Any) -> Any:
        if self._is_masked:
            return MASK
        value = self._plain.show(stored)
        return {_SECRET: value} if value == MASK else value

    def reads(self, value: Any) -> bool:
        return value == {_SECRET: MASK} or self._plain.reads(value)

    def store(self, value: Any) -> Any:
        if value == MASK:
            raise InvalidValue(
                "this is only the mask of a secret; write the secret itself, or change the other fields with --field"
            )
        return self._plain.store(MASK if value == {_SECRET: MASK} else value)
