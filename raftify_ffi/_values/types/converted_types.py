"""The types that are stored as a string, as bytes or as an integer, and that msgspec cannot decode itself."""

import enum
import functools
import typing
from collections.abc import Callable, Iterable
from typing import Any, Final, Literal, Union

from msgspec import inspect as seen

from ..._util.wrapped_values import PATH_NAME, URL_NAMES, parse_url, wrapper_name
from .resolving import union_members, with_metadata, without_alias, without_metadata
from .type_text import FLAG_NAME, WRAPPED_TYPES

#: The key in `Meta.extra` that makes `Any` mean `Json` within a type (`any_as_json.py`).
ANY_IS_JSON: Final = "raftify_any_is_json"

Load = Callable[[Any], Any]


class JsonFromAny(seen.CustomType):
    """`Json` where a record's class says `Any`, which msgspec's own decoder of that class would not check."""


class WrappedType(seen.Type):
    """A path, a URL, a secret or a `Flag`."""

    cls: Any
    #: Its name in stored types.
    name: str
    #: `AfterValidator(str)`, if the annotation has it. The values are strings then.
    to_text: Any = None

    @property
    def annotation(self) -> Any:
        return with_metadata(self.cls, [self.to_text] if self.to_text else [])

    @property
    def stored_classes(self) -> set[type]:
        return {WRAPPED_TYPES[self.name]}

    def load(self, stored: Any) -> Any:
        """Raises `ValueError` if the class has no such value."""
        value = parse_url(self.cls, stored) if self.name in URL_NAMES else self.cls(stored)
        if self.name == FLAG_NAME and getattr(value, "value", None) != stored:  # its `boundary` drops unknown bits
            raise ValueError(f"{stored} is not a valid {self.cls.__name__}")
        return str(value) if self.to_text else value


class MemberLiteral(seen.LiteralType):
    """A `Literal` with members of enums. Its `values` are what is stored."""

    #: The arguments of the `Literal`, in the same order.
    members: tuple[Any, ...]

    @property
    def annotation(self) -> Any:
        return Literal[self.members]

    @property
    def stored_classes(self) -> set[type]:
        return set(map(type, self.values))

    @property
    def names(self) -> dict[str, Any]:
        return {one.name: one.value for one in self.members if isinstance(one, enum.Enum)}

    def load(self, stored: Any) -> Any:
        """Returns the value of another member of a union as it is."""
        for value, member in zip(self.values, self.members):
            if type(value) is type(stored) and value == stored:
                return member
        return stored


class DefaultAsJson(JsonFromAny):
    """A datastore's type parameter without an argument. Rows may hold any JSON there, so its default does not count."""


class LoadedType(seen.CustomType):
    """A field that is decoded without a type, and then converted (`foreign_defaults.py`). Only its decoder sees it."""

    load: Load


ConvertedType = WrappedType | MemberLiteral


def converted_type(annotation: Any) -> ConvertedType | None:
    if (text := text_type(annotation)) is not None:
        return text
    if isinstance(annotation, type):
        name = FLAG_NAME if issubclass(annotation, enum.Flag) else wrapper_name(annotation)
        return None if name is None else WrappedType(annotation, name)

    members = _choices_of(annotation)
    if not any(isinstance(one, enum.Enum) for one in members):
        return None
    return MemberLiteral(tuple(map(_stored, members)), members)


def text_type(annotation: Any) -> WrappedType | None:
    """Recognizes a URL or a path that pydantic turns into a string: `Annotated[HttpUrl, AfterValidator(str)]`."""
    cls = without_metadata(annotation)
    name = wrapper_name(cls) if isinstance(cls, type) else None
    if name is None or name not in (*URL_NAMES, PATH_NAME):
        return None

    validators = (one for one in getattr(annotation, "__metadata__", ()) if type(one).__name__ == "AfterValidator")
    return next((WrappedType(cls, name, one) for one in validators if one.func is str), None)


def with_merged_enums(union: Any) -> Any:
    """msgspec takes an enum only if no other enum or `Literal` of its union has values of that class. Otherwise, this
    replaces all of those by one `Literal`.
    """
    members = union_members(union)
    choices = {number: values for number, one in enumerate(members) if (values := _choices_of(without_alias(one)))}
    classes = {number: {type(_stored(one)) for one in values} for number, values in choices.items()}
    enums = [number for number in choices if isinstance(without_alias(members[number]), enum.EnumType)]
    if not any(classes[one] & classes[other] for one in enums for other in choices if other != one):
        return union

    merged = Literal[tuple(one for values in choices.values() for one in values)]  # type: ignore[valid-type]
    others = [one for number, one in enumerate(members) if number not in choices]
    return Union[merged, *others]


def _choices_of(annotation: Any) -> tuple[Any, ...]:
    if isinstance(annotation, type) and issubclass(annotation, enum.Enum):
        return () if issubclass(annotation, enum.Flag) else tuple(annotation)
    return typing.get_args(annotation) if typing.get_origin(annotation) is Literal else ()


def _stored(choice: Any) -> Any:
    return choice.value if isinstance(choice, enum.Enum) else choice


def reject_ambiguous(members: list[seen.Type]) -> None:
    """Raises `TypeError` if a converted member of a union could not be told apart from another one, once it is stored."""
    for one in members:
        others = [other for other in members if other is not one and other != one]
        if isinstance(one, WrappedType) and any(one.stored_classes & _plain_classes(other) for other in others):
            raise _ambiguous(one.cls.__name__)
        if isinstance(one, MemberLiteral) and _has_ambiguous_values(one, others):
            raise _ambiguous(f"Literal[{', '.join(one.names)}]")


def _plain_classes(info: seen.Type) -> set[type]:
    """msgspec rejects the other conflicts itself."""
    if isinstance(info, WrappedType):
        return info.stored_classes
    if isinstance(info, seen.LiteralType):
        return set(map(type, info.values))
    return {cls for cls in (str, bytes, int) if type(info) is type(seen.type_info(cls))}


def _has_ambiguous_values(literal: MemberLiteral, others: list[seen.Type]) -> bool:
    meanings: dict[Any, Any] = {}
    for one in (literal, *others):
        if not isinstance(one, seen.LiteralType):
            if literal.stored_classes & _plain_classes(one):
                return True
            continue
        for value, member in zip(one.values, getattr(one, "members", one.values)):
            if type(meanings.setdefault((type(value), value), member)) is not type(member):
                return True
    return False


def _ambiguous(name: str) -> TypeError:
    return TypeError(
        f"{name} is stored like another value of its union, so the two could not be told apart; keep only one of them"
    )


def scalar_loader(members: Iterable[seen.Type]) -> Load | None:
    """Returns the function that converts the stored scalars of a union, or None if they need none."""
    converted = [(one.stored_classes, one.load) for one in members if isinstance(one, ConvertedType)]
    return functools.partial(_load_scalar, converted) if converted else None


def _load_scalar(converted: Iterable[tuple[set[type], Load]], value: Any) -> Any:
    for classes, load in converted:
        if type(value) in classes:
            value = load(value)
    return value
