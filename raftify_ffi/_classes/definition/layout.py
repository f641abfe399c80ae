"""The layout of a `Replicated` class's state: its own fields and those of its parts.

A part is a field that holds an instance of another `Replicated` class, or a dict of such instances. The fields of parts
are stored as rows alongside those of the root class, so that large ones can be written in pieces. A dot in a name
refers to a field of a part: `locks.owner`.
"""

import copy
import types
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec

from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment
from ..._formats import CLASS_DEFAULT_FORMAT, NO_FORMAT
from ..._old_data.format_1_messages import message_in
from ..._tables.field import TableType
from ..._util.introspect import signature
from ..._values.codec.shapes import Shape
from ..._values.codec.validation import check_shape
from ..._values.codec.value_codec import Codec
from ..._values.stepwise import Steps
from ..._values.types.added_values import find_value
from ..._values.types.annotations import Kind, OlderKinds, analyze_type, kind_at
from .format_markers import Added
from .signature import Signature, analyze_type_of

_encode: Final = msgspec.msgpack.Encoder().encode


class Marked(NamedTuple):
    """A field or a part that is marked with `Since`."""

    version: int
    default: Callable[[], Any]


@dataclass(slots=True, eq=False, repr=False)
class Layout:
    """The fields and commands of a class. `at` leaves out what was added after some version."""

    #: The fields that hold plain values, and the fields that hold parts.
    fields: dict[str, Kind]
    parts: dict[str, Part]
    #: The signatures of the commands, by their names in the log.
    commands: dict[str, Signature]
    #: The version that added each command. Commands that have always existed are omitted.
    since: dict[str, int]
    #: The fields and the commands that exist only in some library formats.
    added: dict[str, Added]
    formats: dict[str, range]
    #: The fields and parts that are marked with `Since`.
    marked: dict[str, Marked]
    #: The versions that any marker names, also within types and parts, each with one such place. `since` is not included.
    marks: dict[int, str]
    #: The formats that store each field that objects no longer have, and the defaults of the derived attributes.
    removed: dict[str, range]
    derived: dict[str, Callable[[], Any]]
    #: The fields that hold a table. `fields` describes them as dicts.
    tables: dict[str, TableType]
    #: The immutable values that the class body gives its fields.
    initial: dict[str, Any]
    #: The versions that `changed=` names, by the command's name in the log.
    changes: dict[str, tuple[int, ...]]
    #: The methods that are marked with `on_activation`, by version, in the order of their definition.
    hooks: dict[int, list[Callable[[Any], None]]]
    #: Whether `on_alarm` has a `@command` without `name=` or `since=`, which may only mark a change to it.
    marks_alarm_handler: bool
    #: The first version whose commands are transactions, or None if the class is not atomic.
    atomic_since: int | None
    #: The type of the jobs of each `Outbox`.
    outboxes: dict[str, Kind]
    #: The name under which each field, part and outbox is stored. Only `StoredAs` makes it differ from the attribute.
    stored_names: dict[str, str]
    #: The names of an object's attributes, in every version.
    attributes: frozenset[str] = field(init=False)

    def __post_init__(self) -> None:
        self.attributes = frozenset((*self.fields, *self.parts, *self.derived)).difference(self.removed)

    def at(self, version: int) -> Layout:
        """Returns the layout in a class version. Objects keep all their attributes: the later ones count as `added`."""
        if version >= max(self.marks, default=0):
            return self
        later = {name: Added(NO_FORMAT, one.default) for name, one in self.marked.items() if one.version > version}
        older = copy.copy(self)
        older.added = self.added | later
        kinds = OlderKinds()
        older.fields = {name: kinds.at(kind, version) for name, kind in self.fields.items() if name not in later}
        older.parts = {name: part.at(version) for name, part in self.parts.items() if name not in later}
        older.commands = {name: signature.at(version, kinds) for name, signature in self.commands.items()}
        return older

    def is_atomic_in(self, version: int) -> bool:
        return self.atomic_since is not None and version >= self.atomic_since

    def create_parts(self, version: int, state: Any) -> Iterator[None]:
        """Creates the parts that this version adds, in steps, and in the context of the entry that activates it."""
        for name, part in self.parts.items():
            if name in self.marked and self.marked[name].version == version:
                state.__dict__[name] = self.marked[name].default()
            elif part.layout.parts and version in part.layout.marks:
                value = part.of(state.__dict__)
                for one in (value,) if part.key is None else value.values():
                    yield from part.layout.create_parts(version, one)
                    yield

    def commands_in(self, version: int, format: int | None) -> dict[str, Signature]:
        """Returns the commands of a class version in one library format, or in any if `format` is None."""
        return {
            name: one
            for name, one in self.commands.items()
            if self.since.get(name, 0) <= version and (format is None or format in self.formats.get(name, (format,)))
        }

    def class_defaults(self, cls: type[Any]) -> dict[str, Any]:
        """Returns the values that a new object gets before `__init__`. A dataclass sets its own, and is decorated only
        after its layout exists."""
        own = getattr(cls, "__dataclass_fields__", ())
        return {name: value for name, value in self.initial.items() if name not in own}

    def stores(self, name: str, format: int) -> bool:
        """Returns whether snapshots in this library format contain a field or a part."""
        since = self.added[name].format if name in self.added else 1
        return format in self.removed.get(name, range(since, NO_FORMAT))

    def converts(self, name: str) -> bool:
        """Returns whether objects hold a field in another form than snapshots."""
        return name in self.removed or name in self.tables or (name in self.added and self.added[name].converted)

    def convert_tables(self, attributes: dict[str, Any]) -> Steps:
        """Gives the tables that were taken from an object of another class the types of this one."""
        for name, table in self.tables.items():
            attributes[name] = yield from table.convert_in_steps(attributes[name])

    def defaults(self, format: int) -> dict[str, Any]:
        """Returns the default values of the fields that are newer than this library format."""
        return {name: added.default() for name, added in self.added.items() if added.format > format}

    def before_loading(self, format: int, moment: Moment) -> dict[str, Any]:
        """Returns the attributes that an object has before a snapshot in this library format is loaded into it."""
        before, RUNNING.moment = RUNNING.moment, moment
        try:
            attributes = {name: default() for name, default in self.derived.items()}
            attributes |= {name: added.default() for name, added in self.added.items() if added.converted}
            attributes |= {name: table.new() for name, table in self.tables.items()}
            return attributes | self.defaults(format)
        finally:
            RUNNING.moment = before


class Part:
    """A field that holds an object of another `Replicated` class, or a dict of such objects."""

    __slots__ = ("_key", "attribute", "begins", "cls", "key", "kind", "layout", "name", "text", "where")

    def __init__(self, where: str, attribute: str, cls: type[Any], layout: Layout, key: Kind | None) -> None:
        #: The field's name in messages, and its name within the state: `locks` or `shops.locks`.
        self.where, self.name = where, attribute
        self.attribute = attribute
        self.cls = cls
        #: The name of the class in the log.
        self.kind: str = cls.__raftify__.name
        self.layout = layout
        #: The type of the keys, or None if the field holds a single object.
        self.key = key
        self._key = None if key is None else msgspec.msgpack.Decoder(key.annotation).decode
        self.text = self.kind if key is None else f"dict[{key.text}, {self.kind}]"
        #: Whether a part is created by the first call to its key, and deleted when it becomes falsy.
        self.begins = key is not None and needs_no_arguments(cls)

    def at(self, version: int) -> Part:
        older = copy.copy(self)
        older.layout = self.layout.at(version)
        if self.key is not None:
            older.key = kind_at(self.key, version)
            older.text = f"dict[{older.key.text}, {self.kind}]"
        return older

    def within(self, whole: str, above: str) -> Part:
        """Returns a copy of this part, named by its position in the root class's state."""
        mine = copy.copy(self)
        mine.name = f"{above}{self.attribute}"
        mine.where = f"{whole}.{mine.name}"
        return mine

    def read_key(self, data: msgspec.Raw) -> Any:
        """Decodes a key. Raises `ValueError` if it is not a valid key for this field."""
        assert self._key is not None and self.key is not None
        try:
            if found := find_value(data, self.key.hidden_values):
                raise ValueError(found[1])
            key = self._key(data)
            if self.key.records:
                check_shape(data, key, _encode(key))
            hash(key)
        except (TypeError, ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise ValueError(f"invalid key for {self.where}, which is {self.text}: {error}") from None
        return key

    def of(self, attributes: dict[str, Any]) -> Any:
        """Returns the part, or the dict of parts, of an object with these attributes."""
        try:
            value = attributes[self.attribute]
        except KeyError:
            raise TypeError(f"{self.where} is declared but has no value; run a command that sets it") from None
        if self.key is None:
            return self.checked(value)
        if type(value) is not dict:
            raise TypeError(f"{self.where} holds {type(value).__name__}, but is declared as {self.text}")
        return value

    def checked(self, one: Any) -> Any:
        """Returns the object, or raises `TypeError` if it is not exactly of this part's class."""
        if type(one) is not self.cls:
            other = type(one).__name__
            what = f"a different class named {other}" if other == self.cls.__name__ else other
            raise TypeError(f"{self.where} holds {what}, but is declared as {self.text}")
        return one

    def blank(self, moment: Moment) -> Any:
        """Creates a part without calling `__init__`. The caller sets its fields."""
        one = object.__new__(self.cls)
        one.__dict__[RESERVED_ATTRIBUTE] = moment
        return one

    def first(self, moment: Moment) -> Any:
        """Creates a part by calling `__init__`."""
        before, RUNNING.moment = RUNNING.moment, moment
        try:
            if moment._format < CLASS_DEFAULT_FORMAT and (defaults := self.layout.class_defaults(self.cls)):
                one = self.cls.__new__(self.cls)  # type: ignore[call-overload]
                for name in defaults:
                    del one.__dict__[name]
                one.__init__()
            else:
                one = self.cls()
        finally:
            RUNNING.moment = before
        if missing := sorted(self.layout.attributes - one.__dict__.keys()):
            text = "{kind}.{name} is declared, but __init__ does not set it"
            raise AttributeError(message_in(moment._format, text, kind=self.kind, name=missing[0]))
        return one

    def keeps_data(self, one: Any, moment: Moment) -> bool:
        """Returns whether a falsy part must be kept. A false `__bool__` is an explicit request to delete it. A
        `__len__` of 0 is not, so the part is kept unless it equals a new one.
        """
        return not hasattr(self.cls, "__bool__") and self._contents(one) != self._contents(self.first(moment))

    def _contents(self, one: Any) -> list[Any]:
        contents = [one.__dict__.get(name) for name in self.layout.fields]
        for part in self.layout.parts.values():
            inner = part.of(one.__dict__)
            parts = {None: inner} if part.key is None else inner
            contents.append({key: part._contents(value) for key, value in parts.items()})
        return contents

    def renewed(self, value: Any, moment: Moment) -> Steps:
        """Converts a part, or a dict of parts, to this class from another class with the same fields."""
        if self.key is None:
            return (yield from self._renewed(value, moment))

        parts = {}
        for key, one in value.items():
            parts[key] = yield from self._renewed(one, moment)
            yield
        return parts

    def _renewed(self, one: Any, moment: Moment) -> Steps:
        if type(one) is self.cls:
            return one
        new = self.blank(moment)
        new.__dict__.update(self.layout.defaults(NO_FORMAT - 1))
        for name in (*self.layout.fields, *self.layout.derived):
            if name not in self.layout.removed:
                new.__dict__[name] = one.__dict__[name]
        for name, part in self.layout.parts.items():
            new.__dict__[name] = yield from part.renewed(one.__dict__[name], moment)
        yield from self.layout.convert_tables(new.__dict__)
        return new


def needs_no_arguments(cls: type[Any]) -> bool:
    """Returns whether the class can be instantiated without arguments."""
    if cls.__init__ is object.__init__:
        return True
    _, *parameters = signature(cls.__init__).parameters.values()
    return all(one.default is not one.empty or one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD) for one in parameters)


class Field:
    """A row of the state, which holds the value of one field. For parts stored in a dict, the row holds that field's
    value for every part, by key.
    """

    __slots__ = (
        "above",
        "attribute",
        "codec",
        "converted",
        "depth",
        "is_packed",
        "kind",
        "name",
        "own",
        "shape",
        "table",
    )

    def __init__(
        self,
        name: str,
        kind: Kind,
        above: tuple[Part, ...] = (),
        converted: bool = False,
        table: TableType | None = None,
        format: int = 1,
    ) -> None:
        self.name = name
        #: Whether the field saves and loads itself because it is a table, or else its class does (`formats.Converting`).
        self.converted, self.table = converted, table
        #: Whether the rows have the encoded entries of that table.
        self.is_packed = table is not None and format >= table.cls.PACKED_FORMAT
        self.attribute = name.rpartition(".")[2]
        #: The parts that lead to the field, and how many of them need a key.
        self.above = above
        self.depth = sum(part.key is not None for part in above)
        #: The type of the field itself, and the type of the row.
        self.own = kind
        self.kind = stored = self._within_parts(kind)
        if self.is_packed:
            stored = self._within_parts(analyze_type(dict[bytes, bytes]))
            self.kind = self.kind._replace(
                text=self.kind.text.replace(kind.text, f"Table{kind.text.removeprefix('dict')}")
            )
        self.codec = Codec(stored)
        self.shape = Shape(stored)

    def _within_parts(self, kind: Kind) -> Kind:
        if not self.depth:
            return kind
        annotation = kind.annotation
        for part in reversed(self.above):
            if part.key is not None:
                annotation = types.GenericAlias(dict, (part.key.annotation, annotation))
        versions = [one.version for one in (kind, *(part.key for part in self.above)) if one and one.version]
        return analyze_type(annotation, versions[0]) if versions else analyze_type_of(self.name, annotation)


def rows(whole: str, layout: Layout, format: int, above: tuple[Part, ...] = ()) -> Iterator[Field | Part]:
    """Yields all fields and parts of a state in that library format. `whole` is the log name of the root class."""
    prefix = f"{above[-1].name}." if above else ""
    for name, kind in layout.fields.items():
        if layout.stores(name, format):
            yield Field(f"{prefix}{name}", kind, above, layout.converts(name), layout.tables.get(name), format)
    for name, part in layout.parts.items():
        if layout.stores(name, format):
            placed = part.within(whole, prefix)
            yield placed
            yield from rows(whole, part.layout, format, (*above, placed))
