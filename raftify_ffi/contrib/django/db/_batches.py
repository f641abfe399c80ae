"""Sizes the batches of `bulk_create`, `bulk_update` and `delete`, so that each statement fits in one request."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from django.db import models

#: Half of the default `max_proposal_size`. The rest is for the SQL, and for values that fields compute as they are saved.
_BATCH_BYTES: Final = 8 << 20
#: A larger row may share its batch with this much, so that one such row does not make every batch a single row.
_NEIGHBOUR_BYTES: Final = 256 << 10
_LARGEST_SHARED_BATCH_BYTES: Final = 15 << 20
#: Django's limit on the number of values keeps these far below the limit in bytes.
_SMALL_FIELDS: Final = (
    models.BooleanField,
    models.DateField,
    models.DecimalField,
    models.DurationField,
    models.FloatField,
    models.IntegerField,
    models.TimeField,
    models.UUIDField,
)


def rows_that_fit(connection: Any, fields: Sequence[Any], objs: Iterable[Any], most: int) -> int:
    """Returns a batch size of up to `most`. Any run of that many rows fits, because `batch_size` can move the batches."""
    fields = [field for field in fields if not isinstance(_stored_as(field), _SMALL_FIELDS)]
    sizes = [sum(_field_bytes(connection, field, obj) for field in fields) for obj in objs] if fields else []
    limit = max(_BATCH_BYTES, min(max(sizes, default=0) + _NEIGHBOUR_BYTES, _LARGEST_SHARED_BATCH_BYTES))
    start = total = 0
    for end, size in enumerate(sizes):
        total += size
        while total > limit:
            most = min(most, end - start)
            total, start = total - sizes[start], start + 1
    return max(most, 1)


def _stored_as(field: Any) -> Any:
    return _stored_as(field.target_field) if isinstance(field, models.ForeignKey) else field


def _field_bytes(connection: Any, field: Any, obj: Any) -> int:
    if not isinstance(obj, models.Model):  # `in_bulk` passes the keys
        return _value_bytes(obj)
    if isinstance(field, str):  # other apps pass names, such as "pk"
        return _value_bytes(obj.pk if field == "pk" else vars(obj).get(field))
    if field.is_relation:  # `delete` passes the objects that it refers to, with deferred fields
        return _value_bytes(vars(obj).get(field.attname, obj.pk))
    return _prepared_bytes(connection, field, getattr(obj, field.attname, None))


def _prepared_bytes(connection: Any, field: Any, value: Any) -> int:
    if isinstance(value, models.Value):
        return _prepared_bytes(connection, field, value.value)
    if hasattr(value, "resolve_expression"):
        parts = value.flatten() if hasattr(value, "flatten") else ()
        return sum(
            _prepared_bytes(connection, field, part.value)
            if isinstance(part, models.Value)
            else _value_bytes(getattr(part, "params", None))  # those of RawSQL
            for part in parts
        )
    with suppress(Exception):  # the field's `pre_save` may correct the value, and otherwise Django reports it
        value = field.get_db_prep_save(value, connection)
    return _value_bytes(value)


def _value_bytes(value: object) -> int:
    if isinstance(value, str):
        return len(value) if value.isascii() else len(value.encode(errors="replace"))
    if isinstance(value, bytes | bytearray | memoryview):
        return memoryview(value).nbytes
    return sum(map(_value_bytes, value)) if isinstance(value, list | tuple) else 0
