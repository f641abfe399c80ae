"""Tells the models of a union apart, as a tag does for Structs."""

import dataclasses
import enum
import typing
from collections.abc import Mapping
from typing import Any, Literal

from ..._util.models import MODEL_KEY, is_model, model_tag
from .json_type import JsonType
from .model_fields import model_fields
from .resolving import union_members, without_metadata
from .stored_as import marked_names

#: The key of a tag in the stored map, and its value.
type Tag = tuple[str, str | int]


def tags_of(union: Any) -> dict[type, Tag]:
    """Returns the tag of each model, if the union has several. That is a field with one `Literal` value in each of
    them, or else the name of the class.
    """
    models = list(dict.fromkeys(one for one in map(without_metadata, union_members(union)) if is_model(one)))
    if len(models) < 2:
        return {}

    constants = [_constant_fields(cls) for cls in models]
    for stored_name in sorted(set(constants[0]).intersection(*constants)):
        names, values = zip(*(one[stored_name] for one in constants))
        if len(set(values)) < len(models) or len(set(map(type, values))) > 1:
            continue
        if len(set(names)) > 1:
            raise TypeError(
                f"the field that is stored as {stored_name!r} tells the models of {_union_text(models)} apart, so it "
                "needs the same name in each; rename it in all of them"
            )
        return {cls: one[stored_name] for cls, one in zip(models, constants)}

    tags: dict[type, Tag] = {cls: (MODEL_KEY, model_tag(cls)) for cls in models}
    if len(set(tags.values())) < len(models):
        raise TypeError(
            f"two models of {_union_text(models)} have the same name, which is stored to tell "
            f'them apart; add `{MODEL_KEY} = "OtherName"` to one of the classes'
        )
    return tags


def reject_maps_beside_models(union: Any) -> None:
    """Only models and Structs can have a tag."""
    members = [typing.get_origin(one) or one for one in map(without_metadata, union_members(union))]
    models, maps = list(filter(is_model, members)), list(filter(_is_untagged_map, members))
    if models and maps:
        raise TypeError(
            f"{models[0].__name__} and {maps[0].__name__} are both stored as maps, so they could not be told apart in a "
            "union; keep only one of them, or declare an optional field for each"
        )


def _is_untagged_map(cls: Any) -> bool:
    if not isinstance(cls, type) or is_model(cls):
        return False
    return issubclass(cls, Mapping) or dataclasses.is_dataclass(cls) or isinstance(cls, JsonType)


def _union_text(models: list[type]) -> str:
    return " | ".join(cls.__name__ for cls in models)


def _constant_fields(cls: Any) -> dict[str, Tag]:
    """Returns them by their stored names, so that a rename keeps the choice of the tag."""
    found = {}
    for field in model_fields(cls):
        literal = without_metadata(field.resolved)
        if typing.get_origin(literal) is Literal and len(literal.__args__) == 1 and field.default is not None:
            (value,) = literal.__args__
            value = value.value if isinstance(value, enum.Enum) else value
            if type(value) in (str, int):
                found[marked_names(cls).get(field.name, field.name)] = field.name, value
    return found
