"""`StoredAs`: the marker that keeps the stored name of a renamed field. `renamed_types.py` applies it to a type."""

import dataclasses
import functools
import json
import typing
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Annotated, Any

from .record_hints import record_hints
from .resolving import with_metadata


@dataclasses.dataclass(frozen=True, repr=False)
class StoredAs:
    """Keeps the name under which something is stored and sent, so that you can rename it with a restart.

    Use it on a table, an `Outbox` or another field of a `Datastore`, on a field of a record, or on an argument of a
    command or query. Your code, `Index`, `by` and errors use the new name. Rows, calls, results and `raftify_cli` keep
    the stored one, so releases with and without the marker work together. Typed handles of the kit honour it too.

    It has no effect outside the library, so pydantic's aliases and msgspec's `rename` still decide your own JSON.

    Args:
        name: The name that the field was first stored with. Keep it if you rename the field again.

    Example:
        ```python
        @dataclass
        class Ticket:
            subject: Annotated[str, StoredAs("title")]

        class Desk(Datastore):
            issues: Annotated[Table[int, Ticket], StoredAs("tickets")]
        ```
    """

    name: str

    def __post_init__(self) -> None:
        if type(self.name) is not str or not self.name:
            raise TypeError(f'StoredAs({self.name!r}): pass the name that the field had, as in `StoredAs("title")`')

    def __repr__(self) -> str:
        return f"StoredAs({json.dumps(self.name, ensure_ascii=False)})"


def split_stored_name(where: str, annotation: Any) -> tuple[Any, str | None]:
    """Splits a resolved annotation into its type and its stored name, which is None without a marker."""
    metadata = annotation.__metadata__ if typing.get_origin(annotation) is Annotated else ()
    markers = [one for one in metadata if isinstance(one, StoredAs)]
    if len(set(markers)) > 1:
        raise TypeError(
            f"{where} has both {markers[0]} and {markers[-1]}; keep only the name that it was first stored with"
        )
    if markers:
        annotation = with_metadata(annotation.__origin__, [one for one in metadata if not isinstance(one, StoredAs)])

    try:
        reject_misplaced_marker(annotation)
    except TypeError as error:
        raise TypeError(f"{where}: {error}") from None
    return annotation, markers[0].name if markers else None


def reject_misplaced_marker(annotation: Any) -> None:
    """Raises `TypeError` for a marker inside a type, where it would be ignored."""
    if isinstance(annotation, StoredAs) or annotation is StoredAs:
        raise TypeError(
            "StoredAs must wrap the whole type of a field or an argument, and have its old name: "
            '`subject: Annotated[str | None, StoredAs("title")]`'
        )
    for inner in typing.get_args(annotation):
        reject_misplaced_marker(inner)


@functools.lru_cache(maxsize=1024)
def marked_names(cls: type[Any]) -> Mapping[str, str]:
    """Returns the stored name of each field of a record class that has a marker."""
    hints: dict[str, Any] = {}
    with suppress(TypeError):  # the kit also takes classes whose annotations only msgspec can resolve
        hints = record_hints(cls).types

    names = {name: split_stored_name(f"{cls.__name__}.{name}", hint)[1] for name, hint in hints.items()}
    return frozendict({name: stored for name, stored in names.items() if stored is not None})


def check_distinct(owner: str, names: Iterable[tuple[str, str]]) -> None:
    """Takes pairs of a name and its stored name. Raises `TypeError` if two of them are stored alike."""
    by_stored_name: dict[str, str] = {}
    for name, stored in names:
        if (other := by_stored_name.setdefault(stored, name)) != name:
            raise TypeError(
                f"{other} and {name} of {owner} are both stored as {stored!r}; keep that for the one that has the data, "
                f'and give the other an unused stored name, such as `StoredAs("{stored}_2")`'
            )


def counterparts(old: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
    """Returns the old field from which a migration fills each new one. Both arguments map names to stored names.

    That is the field with the same stored name. Failing that, a migration may have dropped the marker.
    """
    by_stored_name = {stored: name for name, stored in old.items()}
    found = {name: by_stored_name[stored] for name, stored in new.items() if stored in by_stored_name}
    for name, stored in new.items():
        has_dropped_marker = name == stored and name in old
        if has_dropped_marker and name not in found and name not in found.values():
            found[name] = name
    return found
