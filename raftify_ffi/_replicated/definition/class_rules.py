"""The points at which a datastore's definition is read differently from that of other classes."""

from typing import Any

from ..table.field import TableType
from ..table.index_markers import Index
from .atomic_classes import check_atomic_fields
from .layout import Layout
from .methods import Method
from .signature import Signature


class ClassRules:
    """The rules for deterministic classes. `datastore/base.py` has the others."""

    is_datastore = False
    table_type = TableType

    def method_type(self, annotation: Any) -> Any:
        """Returns the type to use for an argument or a result."""
        return annotation

    def method_signature(self, declared: Signature, method: Method[Any, Any, Any]) -> Signature:
        """Returns the signature to use for a method's calls."""
        return declared

    def add_indexes(self, table: TableType, indexes: list[Index]) -> None:
        """Called for each table. Raises `TypeError` if it cannot have these indexes."""
        if indexes:
            raise TypeError(
                f"{table.where} has {indexes[0]!r}, but only a datastore can have indexes; keep a second table whose "
                "keys are those values"
            )

    def check_layout(self, cls: type[Any], layout: Layout) -> None:
        """Raises `TypeError` if the class cannot have these fields or markers."""
        if layout.atomic_since is not None:
            check_atomic_fields(cls, layout)

    def check_migrated(self, state: Any) -> None:
        """Raises `TypeError` if the result of a migration cannot be stored, although a snapshot could hold it."""
