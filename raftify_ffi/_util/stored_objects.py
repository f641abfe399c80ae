"""`StoredObjects`: what is stored for the objects that msgspec cannot encode."""

import dataclasses
from collections.abc import Iterable
from typing import Any

from .models import EXTRA_FIELD, MODEL_KEY, UNSET_KEY, allows_extra, is_model, model_tag, stored_entries
from .wrapped_values import unwrapped, wrapper_name


@dataclasses.dataclass(frozen=True)
class StoredObjects:
    """Replaces the objects of a type that has more than plain models, such as URLs.

    Other types must not accept such objects, because their old entries must replay to the same errors.
    """

    #: The models that are stored with their name, because they are members of a union.
    named_models: frozenset[type] = frozenset()

    def __call__(self, value: Any) -> Any:
        cls: Any = type(value)
        if wrapper_name(cls) is not None:
            return unwrapped(value)
        if not is_model(cls):
            raise TypeError(f"Encoding objects of type {cls.__name__} is unsupported")

        entries = stored_entries(value)
        if allows_extra(cls):
            entries = _with_extra(entries, value.model_extra or {})
        return {MODEL_KEY: model_tag(cls), **entries} if cls in self.named_models else entries


#: Whether values may contain models, or else how to store their objects.
type Objects = bool | StoredObjects


def _with_extra(entries: dict[str, Any], extra: dict[str, Any]) -> dict[str, Any]:
    """Without any, the field is unset. A release whose model forbids them then accepts the value."""
    unset = entries.pop(UNSET_KEY, []) + ([] if extra else [EXTRA_FIELD])
    entries[EXTRA_FIELD] = extra
    ordered = {name: entries[name] for name in sorted(entries)}
    return ordered | {UNSET_KEY: sorted(unset)} if unset else ordered


def combined(objects: Iterable[Objects]) -> Objects:
    """Returns what encodes the values of several types together."""
    objects = list(objects)
    named = [one.named_models for one in objects if isinstance(one, StoredObjects)]
    return StoredObjects(frozenset().union(*named)) if named else any(objects)
