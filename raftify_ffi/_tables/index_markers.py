"""`Index` and `Unique`, with which a datastore declares the indexes of a table."""

import typing
from typing import Annotated, Any

from .._values.types.table_types import TableBacked


class Index:
    """Lets you find the rows of a datastore's table by some of their fields, with `Table.by`.

    Each node builds the index from its rows when it starts, so adding or removing one needs only a restart.

    A field can have any type that a key can have, or be a `float` or a `Decimal`. It may also be `None`.

    Args:
        fields: The names of the fields, in the order in which they sort the rows. A name such as `"address.city"` is
            the field of a nested record.

    Example:
        ```python
        class Desk(Datastore):
            tickets: Annotated[Table[int, Ticket], Index("status", "opened")]

            @query
            def open_tickets(self) -> int:
                return self.tickets.by("status", "opened").count(prefix=("open",))
        ```
    """

    __slots__ = ("fields",)

    def __init__(self, *fields: str) -> None:
        kind = type(self).__name__
        if not fields or not all(isinstance(name, str) for name in fields):
            raise TypeError(
                f"{kind} takes the names of a row's fields, and belongs to the table, as in "
                f'`Annotated[Table[int, User], {kind}("email")]`'
            )
        if len(set(fields)) < len(fields):
            raise TypeError(f"{kind}({quoted(fields)}) repeats a field; name each one once")
        self.fields = fields

    def __repr__(self) -> str:
        return f"{type(self).__name__}({quoted(self.fields)})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Index) and (type(self), self.fields) == (type(other), other.fields)

    def __hash__(self) -> int:
        return hash(self.fields)


class Unique(Index):
    """An `Index` that also rejects a command which gives a row the same values as another row.

    It is checked when the command ends, so two rows can swap their values. The caller then gets `UniqueViolation`. A row
    with `None` in any of the fields is never a duplicate.

    Example:
        ```python
        class Desk(Datastore):
            users: Annotated[Table[UUID, User], Unique("email")]

            @query
            def user(self, email: str) -> User | None:
                return self.users.by("email").get(email)
        ```
    """

    __slots__ = ()


def quoted(fields: tuple[str, ...]) -> str:
    """Returns the names as they are written in a call."""
    return ", ".join(f'"{name}"' if isinstance(name, str) else repr(name) for name in fields)


def split_indexes(annotation: Any) -> tuple[Any, list[Index]]:
    """Splits the annotation of a table into its type and its indexes. Any other one is returned as it is."""
    if typing.get_origin(annotation) is not Annotated:
        return annotation, []
    table = typing.get_origin(annotation.__origin__) or annotation.__origin__
    indexes = [one for one in annotation.__metadata__ if isinstance(one, Index)]
    if not indexes or TableBacked not in getattr(table, "__mro__", ()):
        return annotation, []

    kept = (annotation.__origin__, *(one for one in annotation.__metadata__ if not isinstance(one, Index)))
    return (Annotated[kept] if len(kept) > 1 else kept[0]), indexes


def reject_misplaced_index(where: str, annotation: Any) -> None:
    """Raises `TypeError` for an index anywhere within an annotation, also if it lacks its parentheses."""
    if isinstance(annotation, Index) or annotation is Index or annotation is Unique:
        raise TypeError(
            f"{where} has {getattr(annotation, '__name__', annotation)}, which must annotate a whole table of a Datastore "
            'and name fields of its rows, as in `users: Annotated[Table[int, User], Unique("email")]`'
        )
    for inner in annotation if isinstance(annotation, (list, tuple)) else typing.get_args(annotation):
        reject_misplaced_index(where, inner)
