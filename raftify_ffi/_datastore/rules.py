"""The rules for the definition of a datastore, and for its callers. Clients load this, so it imports no machine."""

import dataclasses
import typing
from typing import Any

from .._classes.definition.atomic_classes import advice_for_mutable, derives_from_kit, is_alarms
from .._classes.definition.class_rules import ClassKind, ClassRules, ReplayedCode
from .._classes.definition.datastore_hints import Benefit, derives_from_kit_class
from .._classes.definition.interface import Interface
from .._classes.definition.layout import Layout
from .._classes.definition.methods import Method
from .._classes.definition.outboxes import outbox_class
from .._classes.definition.replicated import layout_of, signature_of
from .._classes.definition.signature import Signature, analyze_type_of, other_release
from .._classes.definition.upgrades import carry_over_of, has_upgrade
from .._classes.versions.history import refused
from .._errors import InvalidArgument, Refused
from .._model.isolation import Ended
from .._tables.field import TableType
from .._tables.index_markers import Index
from .._tables.typed import Table
from .._values.constraints.declared import Scope
from .._values.types.annotations import Kind
from .._values.types.any_as_json import with_any_as_json
from .._values.types.records import FieldWrapper
from .._values.types.stored_types import Member
from .calls.across_releases import across_releases
from .class_attributes import check_class_attributes
from .indexes.declared import reject_indexes_in_records
from .indexes.unique_fields import with_unique_fields
from .releases.retired import check_retired
from .releases.traced_changes import TracedChanges
from .rows.row_type import RowType, field_types
from .state.schema import members_of, schema_of
lazy from .calls.other_call import OtherCall


class DatastoreRules(ClassRules):
    kind = ClassKind.DATASTORE
    migration_changes = TracedChanges
    converts_calls = True
    checked_constraints = Scope.ALL

    # ---- fields and methods ------------------------------------------------------------------------------------------

    def class_value(self, cls: type[Any], field: str) -> Any:
        """A node may have wrapped the field of a base class."""
        value = super().class_value(cls, field)
        return value.replaced if isinstance(value, FieldWrapper) else value

    def method_type(self, annotation: Any) -> Any:
        return with_any_as_json(annotation)

    def method_signature(self, declared: Signature, method: Method[Any, Any, Any]) -> Signature:
        return across_releases(declared, method)

    def new_table_type(self, where: str, stored_name: str, annotation: Any) -> TableType:
        table = RowType(where, annotation)
        table.stored_name = stored_name
        return table

    def add_indexes(self, table: TableType, indexes: list[Index]) -> None:
        assert isinstance(table, RowType)
        reject_indexes_in_records(table.where, table.row.info)
        table.set_indexes(with_unique_fields(table.row.info, indexes))

    def add_outbox(self, cls: type[Any], field: str, stored_name: str, annotation: Any) -> Kind:
        where, outbox = f"{cls.__name__}.{field}", outbox_class(annotation)
        assert outbox is not None
        (value_type,) = typing.get_args(annotation) or (Any,)
        class_value = self.class_value(cls, field)
        if class_value is dataclasses.MISSING:
            class_value = outbox()
        setattr(cls, field, outbox.declare(where, stored_name, value_type, class_value))
        return analyze_type_of(where, with_any_as_json(value_type))

    def job_types(self, cls: type[Any]) -> dict[str, list[Member]]:
        types: dict[str, list[Member]] = {}
        for field, kind in layout_of(cls).outboxes.items():
            types.setdefault(getattr(cls, field)._queue, []).extend(members_of(kind.info))
        return types

    def check_layout(self, cls: type[Any], layout: Layout) -> None:
        _check_fields(cls.__name__, layout)
        field_types(cls.__name__, layout)  # raises for a constraint that cannot be checked
        check_class_attributes(cls)
        _check_markers(cls.__name__, cls.__raftify__.version, layout)
        if entries := vars(cls).get("__raftify_own_retired__"):
            check_retired(cls.__name__, entries, schema_of(layout, has_class_names=True))

    def check_part(self, where: str, cls: type[Any]) -> None:
        raise TypeError(
            f"{where}: {cls.__name__} is a datastore, so it cannot be a part; move its fields and commands into "
            "the enclosing class"
        )

    def datastore_hint(self, benefit: Benefit) -> str:
        return ""

    # ---- versions ----------------------------------------------------------------------------------------------------

    def own_versions(self, cls: type[Any], layout: Layout, previous: int) -> dict[int, Interface]:
        """Its markers add no versions."""
        declared = cls.__raftify__
        return {declared.version: Interface(cls, declared.name, declared.version, layout)}

    def replayed_code(self, cls: type[Any]) -> ReplayedCode:
        """Only the leader runs commands, and the schema records the defaults."""
        return ReplayedCode.NONE if cls.__raftify__.before is None else ReplayedCode.ACTIVATIONS

    # ---- migrations --------------------------------------------------------------------------------------------------

    def check_before(self, cls: type[Any], version: int, before: type[Any]) -> None:
        previous = before.__raftify__.version
        if version != previous + 1:
            raise TypeError(
                f"class {cls.__name__}(version={version}, before={before.__name__}): {before.__name__} has version "
                f"{previous}; write version={previous + 1}"
            )

    def check_deterministic_successor(self, cls: type[Any], before: type[Any]) -> None:
        raise TypeError(
            f"class {cls.__name__}(before={before.__name__}): a datastore cannot become a deterministic class; derive "
            f"{cls.__name__} from Datastore"
        )

    def may_have_been_edited(self, old: Interface, new: Interface) -> bool:
        """Additions and retired fields need only a restart once a version is active."""
        plan = carry_over_of(old, new)
        has_only_additions = len(plan.sources) == len(old.layout.attributes) and plan.sources.keys().isdisjoint(
            plan.missing
        )
        return has_only_additions or bool(new.cls.__raftify_retired__)

    def unset_field_text(self, old: Interface, new: Interface, field: str) -> str:
        if has_upgrade(new.cls):
            return super().unset_field_text(old, new, field)
        signature = f"def upgrade(self, old: {old.cls.__name__}) -> None:"
        return (
            f"{new.cls.__name__}.{field} cannot be carried over; define `{signature}`, and assign `self.{field}` in it"
        )

    def check_migrated(self, state: Any) -> None:
        for name, declared in field_types(type(state).__name__, layout_of(type(state))).items():
            declared.encode(vars(state)[name])

    # ---- calls -------------------------------------------------------------------------------------------------------

    def unknown_command(self, class_name: str, name: str, available: str) -> Refused:
        return other_release(f"{class_name}.{name}", f"has no such command (it has: {available})")

    def unknown_query(self, class_name: str, name: str, available: str) -> Refused:
        return other_release(f"{class_name}.{name}", f"has no such query (it has: {available})")

    def answer_other_caller(self, signature: Signature, state: Any, arguments: Any, ended: Ended) -> bytes:
        call = OtherCall(signature, arguments)
        result = call.run(state, ended)
        call.check_result()
        return result

    def check_early_call(self, error: InvalidArgument, method: Method[Any, Any, Any], active: Interface) -> None:
        """The types from before a migration may reject valid arguments, until the activation."""
        older = getattr(active.cls, method.__name__, None)
        if isinstance(older, Method) and signature_of(older).text != signature_of(method).text:
            raise refused(
                f"{method!r} cannot be called with these arguments while version {active.version} is active ({error}); once "
                f"every member runs the new application, run: raftify_cli version set ADDR {active.version + 1}",
                active.version,
            ).of_the_library() from None


def _check_fields(kind: str, layout: Layout) -> None:
    if derives_from_kit(layout):
        raise TypeError(
            f"{kind} is a datastore, so it cannot derive from a class of the kit; remove that base class, because its "
            "cluster already serves the kit to `kit.on(raft)`"
        )

    for name, part in layout.parts.items():
        if derives_from_kit_class(part.cls):
            raise TypeError(
                f"{kind}.{name} is a part of the kit, which a datastore's cluster already serves to `kit.on(raft)`; "
                "remove the field. To put jobs in a command, declare an Outbox, as in `mails: Outbox[Mail]`"
            )
        if name != "alarms" or not is_alarms(part):
            raise TypeError(
                f"{kind}.{name} is a part, which a datastore cannot have; move the fields of {part.cls.__name__} into "
                f"{kind}, or store them as the rows of a Table"
            )

    for name, stored_name in layout.stored_names.items():
        if not stored_name.isidentifier() or (name in layout.parts and stored_name != name):
            raise TypeError(
                f"{kind}.{name} cannot be stored as {stored_name!r}; pass StoredAs the attribute's old name"
            )

    for table in layout.tables.values():
        if table.cls is not Table:  # a node replaces each table with one that only commands can write
            raise TypeError(
                f"{table.where} is a subclass of Table, which a datastore cannot have; declare it as a Table, and move "
                f"the methods of {table.cls.__name__} into {kind}"
            )

    for name, field in layout.fields.items():
        if name not in layout.tables and not field.fixed:
            raise TypeError(
                f"{kind}.{name} is mutable, but the fields of a datastore must be tables or immutable values; "
                f"{advice_for_mutable(field)}"
            )


def _check_markers(kind: str, version: int, layout: Layout) -> None:
    if layout.hooks:
        hook, *_ = next(iter(layout.hooks.values()))
        raise TypeError(
            f"{kind}.{hook.__name__} has @on_activation, which a datastore cannot have; make it a command and call it "
            "once, or move its code to the method `upgrade` of a class with `before=`"
        )

    marks = layout.marks | {since: f"{kind}.{name}" for name, since in layout.since.items()}
    if (newest := max(marks, default=0)) > version:
        raise TypeError(
            f"{marks[newest]} is marked with version {newest}, but a datastore needs no markers; remove it. To change "
            f"the stored types, keep the old class and write `class {kind}(…, version={version + 1}, before=…)`"
        )
