"""Gives a table the indexes that its rows declare with SQLModel's `Field(unique=True)`."""

from typing import Any

from msgspec import inspect as seen

from ..._tables.index_markers import Index, Unique
from ..._values.types.type_info import ModelType, flattened


def with_unique_fields(row: seen.Type, declared: list[Index]) -> list[Index]:
    """Adds a `Unique` for each such field. It replaces any other index on only that field."""
    models = [one.cls for one in flattened(row) if isinstance(one, ModelType)]
    fields: list[tuple[str, Any]] = [item for model in models for item in model.model_fields.items()]  # type: ignore[attr-defined]
    unique = {(name,): Unique(name) for name, field in fields if any(map(_is_unique, field.metadata))}
    return list(({one.fields: one for one in declared} | unique).values()) if unique else declared


def _is_unique(metadata: Any) -> bool:
    if type(metadata).__module__.partition(".")[0] != "sqlmodel":
        return False
    options = metadata.sa_column_kwargs
    is_unique_by_option = isinstance(options, dict) and options.get("unique") is True
    return is_unique_by_option or any(getattr(one, "unique", None) is True for one in (metadata, metadata.sa_column))
