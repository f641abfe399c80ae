"""`ClassRules`: the points at which the kinds of class differ before they run on a node."""

import dataclasses
import enum
import inspect
from typing import Any, ClassVar

from ..._errors import InvalidArgument, Refused
from ..._model.isolation import Ended
from ..._tables.changes import Changes
from ..._tables.field import TableType
from ..._tables.index_markers import Index
from ..._values.constraints.declared import Scope
from ..._values.types.annotations import Kind
from ..._values.types.renamed_types import renamed_field_in
from ..._values.types.stored_types import Member
from .atomic_classes import check_atomic_fields
from .datastore_hints import Benefit
from .interface import Interface
from .layout import Layout, Part, rows
from .methods import Method
from .signature import Signature, wrong_call
from .upgrades import lowest_version, wrong_before


class ClassKind(enum.Enum):
    """Only the functions that create a class's machine and its driver may ask for this."""

    DETERMINISTIC = enum.auto()
    DATASTORE = enum.auto()


class ReplayedCode(enum.Flag):
    """The code of a class that every node runs. It must be deterministic, and releases must agree on it."""

    NONE = 0
    COMMANDS = enum.auto()
    #: `upgrade` and the methods with `@on_activation`.
    ACTIVATIONS = enum.auto()
    #: The defaults of added fields and arguments.
    DEFAULTS = enum.auto()


class ClassRules:
    """The rules of `Replicated` itself. `_datastore/rules.py` overrides them."""

    kind: ClassVar[ClassKind] = ClassKind.DETERMINISTIC
    #: The transaction of `upgrade`.
    migration_changes: ClassVar[type[Changes]] = Changes
    #: Whether `method_signature` converts the calls and results of other releases. Callers then need not match the nodes.
    converts_calls: ClassVar[bool] = False
    #: The constraints of arguments that pydantic checks.
    checked_constraints: ClassVar[Scope] = Scope.PATTERNS

    # ---- fields and methods ------------------------------------------------------------------------------------------

    def class_value(self, cls: type[Any], field: str) -> Any:
        """Returns the value that the class body gives a field, or `dataclasses.MISSING`."""
        return inspect.getattr_static(cls, field, dataclasses.MISSING)

    def method_type(self, annotation: Any) -> Any:
        """Returns the type to use for an argument or a result."""
        return annotation

    def method_signature(self, declared: Signature, method: Method[Any, Any, Any]) -> Signature:
        """Returns the signature to use for a method's calls."""
        if declared.renamed:
            raise _cannot_rename(declared.where, declared.renamed)
        return declared

    def new_table_type(self, where: str, stored_name: str, annotation: Any) -> TableType:
        return TableType(where, annotation)

    def add_indexes(self, table: TableType, indexes: list[Index]) -> None:
        """Called for each table. Raises `TypeError` if it cannot have these indexes."""
        if indexes:
            raise TypeError(
                f"{table.where} has {indexes[0]!r}, but only a datastore can have indexes; keep a second table whose "
                "keys are those values"
            )

    def add_outbox(self, cls: type[Any], field: str, stored_name: str, annotation: Any) -> Kind:
        """Gives the class its `Outbox`, and returns the type of the jobs. Raises `TypeError` if it cannot have one."""
        raise TypeError(
            f"{cls.__name__}.{field} is an Outbox, which only a Datastore can have; declare a field `queues: kit.Queues`, "
            "and call `self.queues.put(…)`"
        )

    def job_types(self, cls: type[Any]) -> dict[str, list[Member]]:
        """Returns the type of the jobs in each queue for which the class has outboxes."""
        return {}

    def check_layout(self, cls: type[Any], layout: Layout) -> None:
        """Raises `TypeError` if the class cannot have these fields or markers."""
        for name, stored_name in layout.stored_names.items():
            where = f"{cls.__name__}.{name}"
            if stored_name != name:
                raise _cannot_rename(where, "it")
            if (kind := layout.fields.get(name)) is not None and kind.stored is not kind.info:
                raise _cannot_rename(where, renamed_field_in(kind.stored))
        if layout.atomic_since is not None:
            check_atomic_fields(cls, layout)

    def check_part(self, where: str, cls: type[Any]) -> None:
        """Raises `TypeError` if no class of this kind can be a part."""

    def datastore_hint(self, benefit: Benefit) -> str:
        """Returns the sentence that recommends a datastore, or `""`."""
        return benefit.hint

    # ---- versions ----------------------------------------------------------------------------------------------------

    def own_versions(self, cls: type[Any], layout: Layout, previous: int) -> dict[int, Interface]:
        """Returns the versions that the class itself covers. `previous` is that of its `before=` class, or 0."""
        declared = cls.__raftify__
        name, version = declared.name, declared.version
        parts = [one.layout for one in rows(name, layout, 1) if isinstance(one, Part)]
        since = set(layout.since.values())
        marks = {mark for part in parts for mark in part.since.values()} | set(layout.marks)

        # Raising a `changed=` may remove the only marker of a version.
        changes = [marked[0] for one in (layout, *parts) for marked in one.changes.values() if marked]
        first = previous + 2 if previous else min(marks | since, default=version)
        declared.gaps.update(set(range(first, max(changes, default=0))) - marks - since)

        lowest = lowest_version(cls, version, previous, since, marks | declared.gaps)
        if previous and lowest != previous + 1:
            raise wrong_before(cls, version, declared.before)
        return {number: Interface(cls, name, number, layout.at(number)) for number in range(lowest, version + 1)}

    def replayed_code(self, cls: type[Any]) -> ReplayedCode:
        return ReplayedCode.COMMANDS | ReplayedCode.ACTIVATIONS | ReplayedCode.DEFAULTS

    # ---- migrations --------------------------------------------------------------------------------------------------

    def check_before(self, cls: type[Any], version: int, before: type[Any]) -> None:
        """Raises `TypeError` if a class of this kind cannot follow that one."""
        rules_of(before).check_deterministic_successor(cls, before)

    def check_deterministic_successor(self, cls: type[Any], before: type[Any]) -> None:
        """Raises `TypeError` if the deterministic class `cls` cannot follow `before`, which has these rules."""

    def may_have_been_edited(self, old: Interface, new: Interface) -> bool:
        """Whether a class without `upgrade` may differ from its `before=` class by edits that followed its activation."""
        return False

    def unset_field_text(self, old: Interface, new: Interface, field: str) -> str:
        """Returns the obstacle to a migration that gives a field no value."""
        kind = new.cls.__name__
        return f"{kind}.upgrade does not set {field}, which cannot be carried over; assign `self.{field}` in it"

    def check_migrated(self, state: Any) -> None:
        """Raises `TypeError` if the result of a migration cannot be stored, although a snapshot could hold it."""

    # ---- calls -------------------------------------------------------------------------------------------------------

    def unknown_command(self, class_name: str, name: str, available: str) -> Refused:
        """The text is the outcome of a log entry, so it must not change."""
        return wrong_call(f"{class_name} has no command {name!r}; available commands: {available}")

    def unknown_query(self, class_name: str, name: str, available: str) -> Refused:
        return wrong_call(f"{class_name} has no query {name!r} on this node; available queries: {available}")

    def answer_other_caller(self, signature: Signature, state: Any, arguments: Any, ended: Ended) -> bytes:
        """Runs a query that has raised `OtherCaller`."""
        raise NotImplementedError

    def check_early_call(self, error: InvalidArgument, method: Method[Any, Any, Any], active: Interface) -> None:
        """Called when an older version has rejected a call's arguments. Raises `Refused` if the caller is not to blame."""


def _cannot_rename(where: str, renamed: str) -> TypeError:
    return TypeError(
        f"{where}: {renamed} has StoredAs, which only a Datastore supports; remove the marker, and rename the field "
        "with a migration: keep the old class, and pass it as `before=`"
    )


def rules_of(cls: type[Any]) -> ClassRules:
    rules: ClassRules = cls.__raftify_rules__
    return rules


def replayed_code(cls: type[Any]) -> ReplayedCode:
    return rules_of(cls).replayed_code(cls)
