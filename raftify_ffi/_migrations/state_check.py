"""Proves that a snapshot can hold a state, without keeping that snapshot (S49, activations)."""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from .._classes.definition.interface import Interface
from .._classes.definition.layout import Field, Part
from .._classes.snapshot.chunks import capture
from .._classes.snapshot.parts import owners
from .._classes.snapshot.read_back import ReadBack
from .._formats import EXACT_MODEL_FORMAT
from .._values.codec.exact_models import has_inexact_models
from .._values.codec.value_codec import Codec
from .._values.stepwise import Steps
from .._values.widening.converters import unchanged, widening
from .._values.widening.stays_valid import stays_valid


def check_fields(read_back: ReadBack, fields: Iterable[Field], state: Any) -> Iterator[None]:
    """Raises the `TypeError` that a snapshot would raise first. A snapshot captures all fields
    before it encodes any, so an error in the encoding has to wait.
    """
    failure: Exception | None = None
    for field in fields:
        for job in capture(read_back, field, state, with_packed_rows=False):
            try:
                for _ in job if failure is None else ():
                    yield
            except MemoryError:
                raise
            except Exception as error:
                failure = error
            yield
    if failure is not None:
        raise failure


def changed_fields(old: Interface, new: Interface, state: Any, touched: set[str]) -> Steps:
    """Returns the fields of the new state that its activation may have made invalid."""
    suspect: set[str] = set()
    for path, _, _ in new.owners():
        is_touched = path and all(part.attribute in touched for part in path)
        if is_touched and not (yield from _are_parts_valid(state, path)):
            suspect.add(path[-1].name)

    def is_changed(field: Field) -> bool:
        if touched.issuperset(field.name.split(".")) or field.name not in old.fields:
            return True
        if any(part.name in suspect for part in field.above):
            return True
        before = old.fields[field.name]
        if before.is_packed != field.is_packed:
            return True
        if widening(before.kind.annotation, field.kind.annotation) is unchanged:
            return False
        if new.format >= EXACT_MODEL_FORMAT and has_inexact_models(before.kind):
            return True  # a model may hold a default that its new class does not have
        return bool(field.kind.hidden_values) or not stays_valid(before.kind.info, field.kind.info, new.version)

    return list(filter(is_changed, new.fields.values()))


def _are_parts_valid(state: Any, path: tuple[Part, ...]) -> Steps:
    """Returns whether the parts at a path certainly have valid classes and keys, and all fields."""
    part = path[-1]
    codec = None if part.key is None else Codec(part.key)
    try:
        for keys, owner in owners(state, path):
            yield
            if owner is None:
                continue
            if not part.layout.attributes <= vars(owner).keys():
                return False
            if codec is not None:
                data = codec.encode_lossless(keys[-1])
                if data is None:
                    return False
                codec.reject_hidden_values(data)
    except TypeError, ValueError, msgspec.MsgspecError:
        return False
    return True
