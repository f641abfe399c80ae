"""`Datastore`, and the rules for the definition of one. Clients load this, so it imports no machine."""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, ClassVar

from ..._errors import InvalidArgument
from ..codec.any_as_json import with_any_as_json
from ..context import RESERVED_ATTRIBUTE, RUNNING, MomentAlone, in_format
from ..definition.atomic_classes import advice_for_mutable, derives_from_kit, is_alarms
from ..definition.class_rules import ClassRules
from ..definition.layout import Layout
from ..definition.methods import Method
from ..definition.replicated import Replicated, layout_of, set_declared
from ..definition.signature import Signature
from ..formats import DATASTORE_FORMAT
from ..table.field import TableType
from ..table.index_markers import Index
from ..table.typed import Table
from .calls import across_releases
from .indexes.declared import reject_indexes_in_records
from .retired import check_retired, checked_entries
from .row_type import RowType, field_types
from .schema import schema_of


class _DatastoreRules(ClassRules):
    is_datastore = True
    table_type = RowType

    def method_type(self, annotation: Any) -> Any:
        return with_any_as_json(annotation)

    def method_signature(self, declared: Signature, method: Method[Any, Any, Any]) -> Signature:
        return across_releases(declared, method)

    def add_indexes(self, table: TableType, indexes: list[Index]) -> None:
        assert isinstance(table, RowType)
        reject_indexes_in_records(table.where, table.row.info)
        table.set_indexes(indexes)

    def check_layout(self, cls: type[Any], layout: Layout) -> None:
        _check_fields(cls.__name__, layout)
        _check_markers(cls.__name__, cls.__raftify__.version, layout)
        if entries := vars(cls).get("__raftify_own_retired__"):
            check_retired(cls.__name__, entries, schema_of(layout, has_class_names=True))

    def check_migrated(self, state: Any) -> None:
        for name, declared in field_types(type(state).__name__, layout_of(type(state))).items():
            declared.encode(vars(state)[name])


def _check_fields(kind: str, layout: Layout) -> None:
    if derives_from_kit(layout):
        raise TypeError(f"{kind} is a datastore, so it cannot derive from a class of the kit; remove that base class")

    for name, part in layout.parts.items():
        if name != "alarms" or not is_alarms(part):
            raise TypeError(
                f"{kind}.{name} is a part, which a datastore cannot have; move the fields of {part.cls.__name__} into "
                f"{kind}, or store them as the rows of a Table"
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


def read_only_error(where: str) -> InvalidArgument:
    return InvalidArgument(
        f"{where} can only be changed by a command, because anything else would change it on this node only; move the "
        "change to a method with @command, and call that with `await raft.call(…)`"
    )


def _check_writable(state: Any, name: str) -> None:
    moment = state.__dict__[RESERVED_ATTRIBUTE]
    if moment is not RUNNING.moment and type(moment) is not MomentAlone:
        raise read_only_error(f"{type(state).__name__}.{name}")


class Datastore(Replicated, atomic=True):
    """The base class for replicated data whose commands are ordinary Python.

    Only the leader runs a command, and the log has its changed rows and its result. So a command may read the clock,
    create random ids and call any library. It takes effect once, but may run more than once, for example after a
    failover. Keep side effects, such as sending mail, outside of it.

    Fields are tables, which start empty, or immutable values. Each command is a transaction: a row that it changes in
    place is stored, and an exception rejects the call and changes nothing. Only a command can write.

    To deploy changed code, a new table, or a new field with a constant default, restart the nodes. The `class` statement
    takes the keywords `name=`, `version=`, `before=` and `activate=` of `Replicated`, and one of its own:

    - `retired=["old_table", "User.nick"]`: the tables and fields that you have removed, and whose values you give up.
      Without it, a release that removes one and adds another does not start, because that may be a rename.

    Example:
        ```python
        class Desk(Datastore):
            users: Table[str, User]
            signups: int = 0

            @command
            def sign_up(self, email: str) -> User:
                user = User(id=secrets.token_hex(8), joined=datetime.now(timezone.utc), email=email)
                self.users[user.id] = user
                self.signups += 1
                return user
        ```
    """

    __raftify_rules__ = _DatastoreRules()
    #: The entries of `retired=`, with and without the inherited ones.
    __raftify_retired__: ClassVar[frozenset[str]] = frozenset()
    __raftify_own_retired__: ClassVar[frozenset[str]]

    def __init_subclass__(cls, *, retired: Collection[str] = (), **keywords: Any) -> None:
        cls.__raftify_own_retired__ = checked_entries(cls.__name__, retired)
        inherited = [getattr(base, "__raftify_retired__", ()) for base in cls.__bases__]
        cls.__raftify_retired__ = cls.__raftify_own_retired__.union(*inherited)

        if keywords.get("atomic"):  # a converted class may have kept `atomic=Since(2)`
            keywords["atomic"] = True
        super().__init_subclass__(**keywords)

    def __raftify_call__(self, function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """No datastore has run in an older format, so a direct call behaves the same on every thread."""
        return in_format(DATASTORE_FORMAT, super().__raftify_call__, function, arguments, named)

    if not TYPE_CHECKING:  # hidden because type checkers would accept any arguments and attributes

        def __new__(cls, *arguments, **named):
            self = super().__new__(cls)
            for layout in cls.__raftify__.layouts[:1]:
                self.__dict__.update({name: table.new() for name, table in layout.tables.items()})
                self.__dict__.update({name: part.cls() for name, part in layout.parts.items()})
            return self

        def __setattr__(self, name, value):
            _check_writable(self, name)
            set_declared(self, name, value)

        def __delattr__(self, name):
            _check_writable(self, name)
            super().__delattr__(name)
