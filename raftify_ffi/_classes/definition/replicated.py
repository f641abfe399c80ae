"""`Replicated`, the base class of state machines written as classes, and the inspection of its subclasses."""

import asyncio
import dataclasses
import functools
import inspect
import threading
import types
import typing
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment, MomentAlone, attributes_of
from ..._context.restored_fields import is_lost
from ..._formats import ORDERED_TABLE_FORMAT
from ..._old_data.format_1_messages import message_in
from ..._tables.field import TableBackedMapping, TableType
from ..._tables.index_markers import reject_misplaced_index, split_indexes
from ..._util import introspect
from ..._util.imported_files import record_imported_files
from ..._values.codec.coders import decoder
from ..._values.codec.compare import is_immutable
from ..._values.types import additions
from ..._values.types.annotations import NOT_STATE_ADVICE, Kind
from ..._values.types.converted_types import ConvertedType
from ..._values.types.generics import Given, filled, home_of, open_parameters, types_given
from ..._values.types.hints import enclosing_names, field_hints, method_hints
from ..._values.types.resolving import resolved, without_alias
from ..._values.types.since import Since
from ..._values.types.stored_as import check_distinct, split_stored_name
from ..._values.types.table_types import TableBacked
from ..._values.types.type_info import all_types
from .atomic_classes import first_atomic_version, is_alarms, takes_atomic_keyword
from .class_rules import ClassRules, rules_of
from .datastore_hints import Benefit, are_rejected_only_for_any, derives_from_kit_class
from .direct_calls import wrap_methods
from .format_markers import Added, Derived, Removed
from .interface import ALARM_HANDLER, LIBRARY, Interface
from .layout import Layout, Marked, Part, needs_no_arguments
from .methods import ACTIVATION_VERSION, Command, Method
from .outboxes import outbox_class
from .signature import Signature, analyze_type_of
from .transactions import Transactions, transactions_of
from .upgrades import check_upgrade, wrong_before

#: Replaces `NOT_STATE_ADVICE` for an object that a command creates outside the state. It must not change.
_ADVICE_IN_OUTCOMES: Final = "Keep what is not replicated state, such as a logger, at module level or in a ClassVar"


class Declared(NamedTuple):
    """The keyword arguments and metadata of a `class` statement that derives from `Replicated`."""

    name: str
    version: int
    before: type[Any] | None
    activate: str | None
    #: The first version whose commands are transactions, also by inheritance. None if the class is not atomic.
    atomic_since: int | None
    #: The local names of the function in which the class was defined.
    names: dict[str, Any]
    #: The layout of the class and its interfaces by version, including those of older classes. Both are empty until the
    #: class has been inspected.
    layouts: list[Layout]
    versions: dict[int, Interface]
    #: The versions that the class covers although no marker names them, because a `changed=` has been raised since.
    gaps: set[int]


#: The classes whose fields this thread is inspecting. Threads may inspect a class at the same time, and then all use the
#: first result.
_BEING_INSPECTED: Final[ContextVar[tuple[type[Any], ...]]] = ContextVar("being_inspected", default=())


def _layout_of(cls: type[Any]) -> Layout:
    """Returns the fields and commands of the class. Raises `NameError` for a type that is not defined
    yet."""
    declared: Declared = cls.__raftify__
    if not declared.layouts:
        if cls in _BEING_INSPECTED.get():
            raise TypeError(
                f"{cls.__name__} contains itself as a part, which is not supported; store the objects in one dict, "
                "and refer to children by key"
            )
        token = _BEING_INSPECTED.set((*_BEING_INSPECTED.get(), cls))
        try:
            declared.layouts.append(_look_into(cls, declared.names))
        finally:
            _BEING_INSPECTED.reset(token)
        declared.names.clear()
    return declared.layouts[0]


def _check_bound(cls: type[Any]) -> None:
    if parameters := open_parameters(cls):
        raise TypeError(
            f"{cls.__name__} does not bind the type parameter {parameters[0]}; define a subclass that does, as in "
            f"`class Numbers({cls.__name__}[int])`"
        )


@contextmanager
def _hinting(cls: type[Any], benefit: Benefit, applies: Callable[[], bool] = lambda: True) -> Iterator[None]:
    """Mentions `Datastore` in the rejection of a class that could be one."""
    try:
        yield
    except TypeError as error:
        may_be_outcome = Signature.is_running()  # its text must not change
        hint = cls.__raftify_rules__.datastore_hint(benefit)
        if hint and not may_be_outcome and _could_be_datastore(cls) and applies():
            error.args = (f"{error}. {hint}",)
        raise


def _could_be_datastore(cls: type[Any]) -> bool:
    """Reads only the annotations, because a rejected class has no layout."""
    if derives_from_kit_class(cls):
        return False

    with suppress(NameError, TypeError):
        hints = field_hints(cls, cls.__raftify__.names)
        parts = [_part(name, name, additions.split_marker(resolved(one))[0]) for name, one in hints.items()]
        return all(part is None or is_alarms(part) for part in parts)
    return False


def _signature_in(cls: type[Any], attribute: str, method: Method[Any, Any, Any]) -> Signature:
    """Returns the signature of one method. Raises `NameError` for a type that is not defined yet."""
    if method.signature is None:
        _check_bound(cls)
        given = {} if method.home is None else types_given(cls).get(method.home, {})
        hints = method_hints(method.function, method.home or cls, cls.__raftify__.names)
        where = f"{cls.__name__}.{attribute}"
        hints = {name: _resolved(f"{where}: {name}", one, given) for name, one in hints.items()}
        marked_names = {}
        for name in hints.keys() - {"return"}:
            hints[name], stored_name = split_stored_name(f"{where}: {name}", hints[name])
            if stored_name is not None:
                marked_names[name] = stored_name
        hints = {name: cls.__raftify_rules__.method_type(one) for name, one in hints.items()}
        if attribute == ALARM_HANDLER and _marks_alarm_handler(cls):  # a marker must not require annotations
            hints = (
                dict.fromkeys(introspect.signature(method.function).parameters, str) | {"return": type(None)} | hints
            )
        frees_space = isinstance(method, Command) and method.frees_space
        with _hinting(cls, Benefit.ANY_TYPE, lambda: are_rejected_only_for_any(hints.values())):
            signature = Signature.declare(
                where,
                cls.__raftify__.name,
                method.function,
                hints,
                marked_names,
                frees_space,
                cls.__raftify_rules__.checked_constraints,
            )
        signature = cls.__raftify_rules__.method_signature(signature, method)
        method.signature = method.signature or signature  # another thread may have finished first
    return method.signature


def _resolved(where: str, annotation: Any, given: Given) -> Any:
    try:
        return resolved(filled(annotation, given))
    except TypeError as error:
        raise TypeError(f"{where}: {error}") from None


def _look_into(cls: type[Any], names: dict[str, Any]) -> Layout:
    _check_bound(cls)
    hints, given = field_hints(cls, names), types_given(cls)
    if RESERVED_ATTRIBUTE in hints:
        raise _ours(cls)
    fields: dict[str, Kind] = {}
    parts: dict[str, Part] = {}
    added: dict[str, Added] = {}
    marked: dict[str, Marked] = {}
    marks: dict[int, str] = {}
    removed: dict[str, range] = {}
    derived: dict[str, Callable[[], Any]] = {}
    tables: dict[str, TableType] = {}
    outboxes: dict[str, Kind] = {}
    stored_names: dict[str, str] = {}
    for field, annotation in hints.items():
        where = f"{cls.__name__}.{field}"
        if typing.get_origin(annotation) is ClassVar or annotation is ClassVar:
            continue
        if typing.get_origin(annotation) is Final or annotation is Final:
            raise TypeError(
                f"{where}: Final is ambiguous, because it could mark a field or a constant; for a constant, write "
                f"`{field}: ClassVar[…] = …`"
            )
        annotation, new = additions.split_marker(_resolved(where, annotation, given[home_of(cls, field)]))
        annotation, marker = additions.split_marker(annotation, (Added, Removed, Derived))
        annotation, stored_name = split_stored_name(where, annotation)
        stored_names[field] = stored_name or field
        if isinstance(marker, Derived):
            derived[field] = marker.default
            continue
        if isinstance(marker, Removed):
            removed[field] = range(marker.since, marker.format)
        elif marker is not None:
            added[field] = marker
        annotation, indexes = split_indexes(annotation)
        reject_misplaced_index(where, annotation)
        if outbox_class(without_alias(annotation)) is not None:
            outboxes[field] = cls.__raftify_rules__.add_outbox(
                cls, field, stored_names[field], without_alias(annotation)
            )
            continue
        if (part := _part(where, field, annotation)) is not None:
            if field in removed:
                raise TypeError(f"{where}: a library format can remove the fields of a part, but not the part")
            parts[field] = part
            marks |= part.layout.marks
            marks |= {} if part.key is None else dict.fromkeys(part.key.marks, f"a key of {where}")
        else:
            if _is_table(without_alias(annotation)):
                annotation = without_alias(annotation)
                has_any = functools.partial(are_rejected_only_for_any, typing.get_args(annotation)[1:])
                with _hinting(cls, Benefit.ANY_TYPE, has_any):
                    tables[field] = cls.__raftify_rules__.new_table_type(where, stored_names[field], annotation)
                with _hinting(cls, Benefit.INDEXES):
                    cls.__raftify_rules__.add_indexes(tables[field], indexes)
                annotation = tables[field].as_dict
                if field in added:
                    added[field] = added[field]._replace(default=tables[field].new)
            fields[field] = analyze_type_of(where, annotation)
            marks |= {version: f"{name} in {where}" for version, name in fields[field].marks.items()}
        if new is not None:
            marks[new.version] = where
            default: Callable[[], Any]
            if field in tables:
                default = tables[field].new
            else:
                default = _default_of(cls, field, new.version, fields[field]) if part is None else _new_part(part)
            marked[field] = Marked(new.version, default)
    check_distinct(cls.__name__, stored_names.items())
    if tables:
        declared_fields_only(cls)
    commands: dict[str, Signature] = {}
    since: dict[str, int] = {}
    formats: dict[str, range] = {}
    changes: dict[str, tuple[int, ...]] = {}
    for attribute, method in _methods_of(cls).items():
        where = f"{cls.__name__}.{attribute}"
        if attribute in hints:
            raise TypeError(f"{where} is both a field and a {method.what}; rename one of them")
        signature = _signature_in(cls, attribute, method)
        declared = (*method._changes, None if isinstance(method, Command) else method.since)
        marks |= {mark: where for mark in (*signature.marks, *declared) if mark is not None}
        if isinstance(method, Command):
            if method.name in commands:
                raise TypeError(f"{where}: another command already uses the name {method.name!r} in the log")
            commands[method.name] = signature
            changes[method.name] = method._changes
            if method.since is not None:
                since[method.name] = method.since
            if method.formats is not None:
                formats[method.name] = method.formats
    special = {*marked, *added, *removed, *tables}
    initial = _class_defaults(cls, [name for name in fields if name not in special])
    hooks = _hooks_of(cls)
    marks |= {version: f"{cls.__name__}.{functions[0].__name__}" for version, functions in hooks.items()}
    atomic_since = cls.__raftify__.atomic_since
    if atomic_since is not None and atomic_since > 1:
        marks[atomic_since] = f"`atomic=` of {cls.__name__}"
    layout = Layout(
        fields, parts, commands, since, added, formats, marked, marks, removed, derived, tables, initial, changes, hooks,
        _marks_alarm_handler(cls), atomic_since, outboxes, stored_names,
    )  # fmt: skip
    cls.__raftify_rules__.check_layout(cls, layout)
    return layout


def _is_table(annotation: Any) -> bool:
    origin = typing.get_origin(annotation) or annotation
    return isinstance(origin, type) and TableBackedMapping in origin.__mro__


def _hooks_of(cls: type[Any]) -> dict[int, list[Callable[[Any], None]]]:
    attributes = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    hooks: dict[int, list[Callable[[Any], None]]] = {}
    for value in attributes.values():
        function = value.function if isinstance(value, Method) else value
        if isinstance(function, types.FunctionType):
            for version in getattr(function, ACTIVATION_VERSION, ()):
                hooks.setdefault(version, []).append(function)
    return hooks


def _marks_alarm_handler(cls: type[Any]) -> bool:
    handler = inspect.getattr_static(cls, ALARM_HANDLER, None)
    is_timed = any(ALARM_HANDLER in vars(base) and base.__module__.startswith("raftify_ffi.") for base in cls.__mro__)
    if not (is_timed and isinstance(handler, Command)):
        return False
    return handler.since is None and handler._given is None


def _class_defaults(cls: type[Any], names: list[str]) -> dict[str, Any]:
    """Returns the immutable values that the class body gives these fields."""
    values = {name: cls.__raftify_rules__.class_value(cls, name) for name in names}
    return {name: value for name, value in values.items() if is_immutable(value)}


def _default_of(cls: type[Any], name: str, version: int, kind: Kind) -> Callable[[], Any]:
    """Returns a function that creates the default of an added field. Each object gets its own copy."""
    value = getattr(cls, name, getattr(cls, "__dataclass_fields__", {}).get(name, dataclasses.MISSING))
    if isinstance(value, dataclasses.Field):
        factory = additions.factory_of(value)
    else:
        factory = None if value is dataclasses.MISSING else lambda: value
    (addition,) = additions.added(f"{cls.__name__}.{name}", name, version, kind.annotation, factory, ())
    return functools.partial(decoder(kind.annotation, kind.info), addition.default.data)


def _new_part(part: Part) -> Callable[[], Any]:
    if part.key is None and not needs_no_arguments(part.cls):
        raise TypeError(
            f"{part.where} is added to an existing state, so {part.cls.__name__}() must work without arguments"
        )
    return part.cls if part.key is None else dict


def _part(where: str, field: str, annotation: Any) -> Part | None:
    """Returns the `Part` for a field, or None if the field is not a part."""
    key, annotation = None, without_alias(annotation)
    if typing.get_origin(annotation) is dict and typing.get_args(annotation):
        key, value = typing.get_args(annotation)
        annotation = without_alias(value)
    if typing.get_origin(annotation) is not None or not isinstance(annotation, type):
        return None
    if not issubclass(annotation, Replicated):
        return None
    annotation.__raftify_rules__.check_part(where, annotation)
    layout, kind = layout_of(annotation), annotation.__name__
    declared = annotation.__raftify__
    if declared.version != 1 or declared.before is not None or declared.activate is not None:
        raise TypeError(
            f"{where}: a part uses the version of its enclosing class; remove version=, before= and activate= from "
            f"{kind}"
        )
    if declared.atomic_since is not None:
        raise TypeError(
            f"{where}: {kind} is atomic, so it cannot be a part; move its fields and commands into the enclosing class, "
            f"or remove atomic= from {kind}"
        )
    if not layout.attributes:
        raise TypeError(
            f"{where}: a part must have at least one field, but {kind} has none; use plain functions instead"
        )
    for name in layout.attributes:
        if isinstance(getattr(annotation, name, None), types.MemberDescriptorType):
            raise TypeError(f"{where}: {kind} uses __slots__ or slots=True, which is not supported; remove it")
    keys = None if key is None else analyze_type_of(where, key)
    if keys is not None and keys.nans:
        raise TypeError(f"{where}: the key of a part cannot be a float or a Decimal, because NaN never equals a key")
    if keys is not None and any(isinstance(one, ConvertedType) for one in all_types(keys.info)):
        raise TypeError(f"{where}: the key of a part cannot be {keys.text}; use str, int or a whole enum")
    return Part(where, field, declared_fields_only(annotation), layout, keys)


def declared_fields_only[T](cls: type[T]) -> type[T]:
    """Makes a class reject undeclared attributes, and convert what is assigned to its tables.

    The kit's parts call this when they are defined. They and applications' subclasses must behave the same
    whether or not this process has inspected `SharedState`.
    """
    if cls.__setattr__ is object.__setattr__:
        cls.__setattr__ = set_declared  # type: ignore[method-assign]
    return cls


def reports_assignments(cls: Any) -> bool:
    """Returns whether assigning to an attribute calls `RUNNING.on_access`."""
    return cls.__setattr__ is set_declared


def set_declared(part: Any, name: str, value: Any) -> None:
    """Sets an attribute of a part. Rejects undeclared attributes, because snapshots would omit them and nodes would
    diverge after a restart.
    """
    if RUNNING.on_access is None:
        attributes = part.__dict__
    else:
        RUNNING.on_access(part, name)
        attributes = attributes_of(part)

    if name not in attributes or isinstance(attributes[name], TableBacked):
        layout = layout_of(type(part))
        if name not in layout.attributes:
            text = "{kind}.{name} is set but not declared; add `{name}: <type>` to {kind}"
            text = message_in(part.raft._format, text, kind=type(part).__name__, name=name)
            # The outcome of a command must have the same text in every release.
            if type(part.raft) is MomentAlone:
                text += f". {_ADVICE_IN_OUTCOMES if Signature.is_running() else NOT_STATE_ADVICE}"
            raise AttributeError(text)
        if name in layout.tables and RUNNING.assigned_tables is not None:
            value = RUNNING.assigned_tables.value_for(part, name, layout.tables[name], value)
        elif name in layout.tables:
            old = None if is_lost(part.raft, ORDERED_TABLE_FORMAT) else attributes.get(name)
            value = layout.tables[name].replacement(old, value)
    object.__setattr__(part, name, value)


def _look_at(cls: type[Any], declared: Declared) -> dict[int, Interface]:
    """Returns the interfaces of all versions that the class covers, oldest first."""
    layout = _layout_of(cls)
    older = {} if declared.before is None else versions_of(declared.before)
    return older | rules_of(cls).own_versions(cls, layout, max(older, default=0))


def _ours(cls: type[Any]) -> TypeError:
    return TypeError(
        f"{cls.__name__}.{RESERVED_ATTRIBUTE} is reserved: it provides now, index and random in commands; choose another name"
    )


def _methods_of(cls: type[Any]) -> dict[str, Method[Any, Any, Any]]:
    # Not `getattr`: it would evaluate `__annotations__`, whose names may not be defined yet.
    found = {name: inspect.getattr_static(cls, name, None) for name in dir(cls)}
    return {name: method for name, method in found.items() if isinstance(method, Method)}


class Replicated:
    """The base class for a replicated state machine.

    Annotated fields are the replicated state. Give each an immutable default, or set it in `__init__`.

    `@command` methods change the state, and `@query` methods read it. Commands
    run on every node in the same order, so they must be deterministic. Use `self.raft.now` and `self.raft.random`
    instead of the system's clock and random numbers.

    The `class` statement takes these keywords:

    - `name="Accounts"`: the class's name in the log. Set it to the old name when you rename the class.
    - `version=2`: the version of the fields and commands. The cluster keeps running its active version until you
      call `set_version`.
      Mark what the version adds with `Since(2)` or `since=2`.
    - `before=AccountsV1`: for other changes, the class of the previous version.
      It runs all commands up to the activation of the new
      version, also when the log is replayed. Fields whose types are equal or wider are then carried over, and
      `upgrade(old)` sets the others.
    - `activate="auto"`: activates the new version as soon as every member reports that it supports it.
    - `atomic=True`: makes every command a transaction. An exception undoes the command, and a table's row that it
      changes in place is stored. The fields must be tables or immutable values. Subclasses inherit this. For a class
      that is already deployed, write `atomic=Since(2)`.

    Example:
        ```python
        class Accounts(Replicated):
            balances: dict[str, int]

            def __init__(self) -> None:
                self.balances = {}

            @command
            def deposit(self, name: str, amount: int) -> None:
                self.balances[name] = self.balances.get(name, 0) + amount

            @query
            def total(self) -> int:
                return sum(self.balances.values())
        ```
    """

    __raftify__: ClassVar[Declared]
    __raftify_rules__: ClassVar[ClassRules] = ClassRules()

    def __init_subclass__(
        cls,
        *,
        name: str | None = None,
        version: int = 1,
        before: type[Any] | None = None,
        activate: str | None = None,
        atomic: bool | Since | None = None,
        **more: Any,
    ) -> None:
        if atomic is not None and takes_atomic_keyword(cls.__mro__[cls.__mro__.index(Replicated) + 1 :]):
            more["atomic"], atomic = atomic, None
        super().__init_subclass__(**more)
        kind = cls.__name__
        if name is not None and (not isinstance(name, str) or not name):
            raise TypeError(f"class {kind}(name={name!r}): name must be a non-empty string")
        if type(version) is not int or version < 1:
            raise TypeError(f"class {kind}(version={version!r}): version must be an integer of at least 1")
        if activate not in (None, "auto"):
            raise TypeError(f'class {kind}(activate={activate!r}): activate must be "auto" or omitted')
        name = kind if name is None else name
        if name == LIBRARY:
            raise TypeError(f"class {kind}: the name {LIBRARY!r} is reserved for the library; choose another name")
        if before is not None:
            _check_before(cls, name, version, before)
        if RESERVED_ATTRIBUTE in cls.__dict__:
            raise _ours(cls)
        atomic_since = first_atomic_version(cls, atomic)
        for attribute, method in _methods_of(cls).items():
            if method.owner is None:
                method.owner = cls
            else:
                setattr(cls, attribute, method.of(cls))
        # Types defined in the enclosing function are only visible there.
        cls.__raftify__ = Declared(name, version, before, activate, atomic_since, enclosing_names(), [], {}, set())
        if atomic_since is not None:
            wrap_methods(cls)
        # Applications get their errors now. The library's own classes have none, and are inspected on first use.
        if cls.__module__.startswith("raftify_ffi."):
            return
        record_imported_files(cls)
        if open_parameters(cls):
            return
        try:
            # The `since=` markers of a part refer to versions of the class that contains it.
            if _layout_of(cls).since and version == 1:
                return
            _versions_of(cls)
        except NameError:
            pass  # a forward reference, so the class is inspected on first use

    @property
    def raft(self) -> Moment:
        """The context of the running command, which is identical on every node: `now`, `index` and `random`."""
        moment: Moment = self.__dict__[RESERVED_ATTRIBUTE]
        return moment

    def __raftify_call__(self, function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Runs a command that is called without a node. In an atomic class, it gets and returns copies, as on a node."""
        since = self.__raftify__.atomic_since
        if since is None or self.raft.version < since:
            return function(self, *arguments, **named)
        if RUNNING.changes is not None and RUNNING.changes.state is self:  # `__init__` or a hook has called it
            return function(self, *arguments, **named)

        transactions = self.__raftify_transactions__()
        for signature in layout_of(type(self)).commands.values():
            if signature.function is function:
                data = signature.write(arguments, named)
                return signature.result(transactions.run(signature.where, self, signature.run, data))

        where = f"{type(self).__name__}.{function.__name__}"
        return transactions.run(where, self, lambda *_: function(self, *arguments, **named), None)

    def __raftify_transactions__(self) -> Transactions:
        return transactions_of(layout_of(type(self)))

    def _finish_loading(self) -> Iterator[None]:
        """Builds `Derived` attributes in short steps, after the whole state has been read. An override must call this
        too, because an application's class may combine several of the kit's.
        """
        return iter(())

    if not TYPE_CHECKING:  # hidden because type checkers would accept any arguments, and editors would lose the class

        def __new__(cls, *arguments, **named):
            self = super().__new__(cls)
            self.__dict__[RESERVED_ATTRIBUTE] = RUNNING.moment or MomentAlone()
            if cls is not Replicated:
                _set_defaults(self)
            return self


def _set_defaults(state: Any) -> None:
    """Gives a new object the defaults of its fields, so that `__init__` need not set them."""
    declared: Declared = state.__raftify__
    if not declared.layouts:
        with suppress(TypeError):  # reported when the class is used on a node
            layout_of(type(state))
    for layout in declared.layouts:
        state.__dict__.update(layout.class_defaults(type(state)))
        for name, marked in layout.marked.items():
            state.__dict__[name] = marked.default()
        if layout.added or layout.derived:
            state.__dict__.update(layout.defaults(1), **{name: default() for name, default in layout.derived.items()})
        if type(moment := state.__dict__[RESERVED_ATTRIBUTE]) is MomentAlone and moment is not RUNNING.moment:
            moment.version = max([declared.version, *layout.marks])


def _check_before(cls: type[Any], name: str, version: int, before: Any) -> None:
    kind = cls.__name__
    if not isinstance(before, type) or not issubclass(before, Replicated) or before is Replicated:
        raise TypeError(
            f"class {kind}(before={before!r}): before must be the previous version's class, a subclass of Replicated"
        )
    old = before.__raftify__
    cls.__raftify_rules__.check_before(cls, version, before)
    if old.version >= version:
        raise wrong_before(cls, version, before)
    if old.name != name:
        raise TypeError(
            f"class {kind}(before={before.__name__}): both classes must have the same name in the log, but the old "
            f"one is {old.name!r} and the new one is {name!r}; write `class {before.__name__}(…, name={name!r})`"
        )


def versions_of(cls: type[Any]) -> dict[int, Interface]:
    """Returns the interfaces of all versions that the class covers, oldest first. Raises `TypeError` if the class is
    invalid.
    """
    return _named(cls, _versions_of)


def layout_of(cls: type[Any]) -> Layout:
    """Returns the fields and commands of a class, which may be a part. Raises `TypeError` if the class is invalid."""
    return _named(cls, _layout_of)


def _named[T](cls: type[Any], look: Callable[[type[Any]], T]) -> T:
    if cls is Replicated:
        raise TypeError("Replicated is a base class; define a subclass and use that instead")
    try:
        return look(cls)
    except NameError as error:
        raise TypeError(
            f"{cls.__name__} uses {error.name} in an annotation, but that name is not defined at runtime; import it "
            "outside of `if TYPE_CHECKING:`"
        ) from None


def _versions_of(cls: type[Any]) -> dict[int, Interface]:
    """Like `versions_of`, but raises `NameError` for a type that is not defined yet."""
    declared: Declared = cls.__raftify__
    if not declared.versions:
        declared.versions.update(_look_at(cls, declared) | declared.versions)
        if declared.before is not None:
            previous = declared.before.__raftify__.version
            old, new = declared.versions[previous], declared.versions[previous + 1]
            try:
                check_upgrade(cls, declared.before, old, new)
            except TypeError:
                declared.versions.clear()
                raise
    return declared.versions


def interface_of(cls: type[Any]) -> Interface:
    """Returns the interface of the class's newest version."""
    return versions_of(cls)[cls.__raftify__.version]


def signature_of(method: Method[Any, Any, Any]) -> Signature:
    """Returns a method's signature, without inspecting the rest of its class."""
    if method.signature is not None:
        return method.signature
    if method.owner is None:
        raise TypeError(f"{method.__name__} is a {method.what}, so it must be defined in a subclass of Replicated")
    return _named(method.owner, functools.partial(_signature_in, attribute=method.__name__, method=method))


def _home_that_sets(cls: type[Any], field: str) -> str:
    """Returns the name of the base class that declares this field, if `cls` overrides its `__init__`."""
    home = home_of(cls, field)
    return home.__name__ if home is not cls and "__init__" in home.__dict__ and "__init__" in cls.__dict__ else ""


_LOCK_TYPES: Final = (type(threading.Lock()), type(threading.RLock()), asyncio.Lock)


def check_fields(state: Any, interface: Interface) -> None:
    """Raises `TypeError` unless `__init__` set exactly the declared fields."""
    have, want = state.__dict__.keys() - {RESERVED_ATTRIBUTE}, interface.attributes
    kind = interface.cls.__name__
    if more := sorted(have - want):
        if isinstance(state.__dict__[more[0]], _LOCK_TYPES):
            raise TypeError(
                f"{kind}.{more[0]} is a lock, which snapshots cannot include; remove it, because a node runs one "
                "command at a time, and a query never sees a command half done"
            )
        raise TypeError(
            f"{kind}.{more[0]} is set but not declared, so snapshots would not include it; add `{more[0]}: <type>` to "
            f"the class. {NOT_STATE_ADVICE}"
        )
    if missing := sorted(want - have):
        shared = getattr(interface.cls, missing[0], None)
        if isinstance(shared, types.MemberDescriptorType):
            raise TypeError(f"{kind} uses __slots__ or slots=True, which is not supported; remove it")
        has = "no value" if shared is None else "only a class-level value, which all instances share"
        cure = "set it in __init__, or decorate the class with @dataclass"
        if shared is not None:
            cure += f"; for a constant, write `{missing[0]}: ClassVar[…] = …`"
        if home := _home_that_sets(interface.cls, missing[0]):
            cure = f"{home} sets it, so call super().__init__() at the start of {kind}.__init__"
        raise TypeError(f"{kind}.{missing[0]} is declared but has {has}; {cure}")
