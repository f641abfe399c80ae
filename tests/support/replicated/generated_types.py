"""Hypothesis strategies for the field types of `Replicated` classes, and for values of those types."""

import collections
import copy
import dataclasses
import datetime
import decimal
import enum
import typing
import uuid
from collections.abc import Callable
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
from hypothesis import strategies as st

FIELD_NAMES = ("a", "b_c", "name")


class Typed(NamedTuple):
    annotation: Any
    values: st.SearchStrategy[Any]
    hashable: bool = True

    def __repr__(self) -> str:
        return repr(self.annotation)


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Status(str, enum.Enum):
    OPEN = "open"
    DONE = "done"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class SeasonalZone(datetime.tzinfo):
    """A zone with daylight saving time, which does not need the time zone database."""

    def utcoffset(self, when: datetime.datetime | None) -> datetime.timedelta | None:
        return None if when is None else datetime.timedelta(hours=2 if 3 < when.month < 11 else 1)

    def dst(self, when: datetime.datetime | None) -> None:
        return None

    def tzname(self, when: datetime.datetime | None) -> str:
        return "seasonal"


ZONES = st.sampled_from([None, *(datetime.timezone(datetime.timedelta(minutes=one)) for one in (0, 345, -720))])
INTS = st.integers(-(2**63), 2**64 - 1)
TEXT = st.sampled_from(["", "null", "5", "nan", "open", "true"]) | st.text(max_size=3)

SCALARS = st.sampled_from(
    [
        Typed(None, st.none()),
        Typed(bool, st.booleans()),
        Typed(int, INTS),
        Typed(float, st.floats()),
        Typed(str, TEXT),
        Typed(bytes, st.binary(max_size=3)),
        Typed(datetime.datetime, st.datetimes(timezones=ZONES).map(lambda one: one.replace(fold=0))),
        Typed(datetime.date, st.dates()),
        Typed(datetime.time, st.times(timezones=ZONES).map(lambda one: one.replace(fold=0))),
        Typed(datetime.timedelta, st.timedeltas()),
        Typed(decimal.Decimal, st.decimals().filter(lambda one: not one.is_snan())),
        Typed(uuid.UUID, st.uuids()),
        *(Typed(kind, st.sampled_from(kind)) for kind in (Colour, Status, Level)),
        Typed(Literal["x", 7], st.sampled_from(["x", 7])),
        Typed(Annotated[str, msgspec.Meta(max_length=10)], TEXT),
        Typed(Annotated[float, msgspec.Meta(title="ratio")], st.floats(0, 1)),
    ]
)


def _leave_unchanged(self: Any) -> None:
    assert self.a is self.a


def _overwrite(self: Any) -> None:
    set_field(self, "a", "overwritten")


def _derive(self: Any) -> None:
    object.__setattr__(self, "derived", 5)


def set_field(record: Any, name: str, value: Any) -> None:
    (msgspec.structs.force_setattr if isinstance(record, msgspec.Struct) else object.__setattr__)(record, name, value)


def _record(cls: Any, fields: dict[str, Typed], hashable: bool) -> Typed:
    def build(values: dict[str, Any]) -> Any:
        record = cls(**values)
        if not isinstance(record, (tuple, dict)):
            set_field(record, "a", values["a"])  # as a command would, whatever `__post_init__` has done
        return record

    values = st.fixed_dictionaries({name: one.values for name, one in fields.items()}).map(build)
    return Typed(cls, values, hashable and all(one.hashable for one in fields.values()))


@st.composite
def _records(draw: st.DrawFn, inner: st.SearchStrategy[Typed], hooks: list[Any]) -> Typed:
    fields = dict(zip(FIELD_NAMES, draw(st.lists(inner, min_size=1, max_size=3))))
    annotations = [(name, one.annotation) for name, one in fields.items()]
    kind, frozen = draw(st.sampled_from(["dataclass", "Struct", "NamedTuple", "TypedDict"])), draw(st.booleans())
    if kind == "NamedTuple":
        return _record(typing.NamedTuple("Row", annotations), fields, True)
    if kind == "TypedDict":
        return _record(typing.TypedDict("Entry", dict(annotations), total=frozen), fields, False)
    hook = draw(st.sampled_from([None, *hooks]))
    namespace = {} if hook is None else {"__post_init__": hook}
    if kind == "dataclass":
        slots = hook is not _derive and draw(st.booleans())
        cls = dataclasses.make_dataclass("Data", annotations, namespace=namespace, frozen=frozen, slots=slots)
        return _record(cls, fields, frozen)
    options = draw(st.sampled_from([{}, {"array_like": True}, {"tag": True}, {"rename": "camel"}, {"kw_only": True}]))
    namespace = {} if hook is _derive else namespace
    return _record(
        msgspec.defstruct("Item", annotations, namespace=namespace, frozen=frozen, **options), fields, frozen
    )


def _union(members: list[Typed]) -> Typed:
    annotation = typing.Union[tuple(one.annotation for one in members)]  # noqa: UP007
    return Typed(annotation, st.one_of([one.values for one in members]), all(one.hashable for one in members))


def _tuple(items: list[Typed]) -> Typed:
    annotation = tuple[tuple(one.annotation for one in items)]
    return Typed(annotation, st.tuples(*(one.values for one in items)), all(one.hashable for one in items))


def _collection(kind: type[Any], item: Typed) -> Typed:
    annotation = tuple[item.annotation, ...] if kind is tuple else kind[item.annotation]
    return Typed(annotation, st.lists(item.values, max_size=3).map(kind), item.hashable and kind in (tuple, frozenset))


def _dict(key: Typed, value: Typed) -> Typed:
    values = st.lists(st.tuples(key.values, value.values), max_size=3).map(dict)
    return Typed(dict[key.annotation, value.annotation], values, False)


def types(*, overwriting_hooks: bool) -> st.SearchStrategy[Typed]:
    """Returns nested types, some of which the library rejects."""
    hooks = [_leave_unchanged, _derive, *([_overwrite] if overwriting_hooks else [])]

    def extend(inner: st.SearchStrategy[Typed]) -> st.SearchStrategy[Typed]:
        hashable = inner.filter(lambda one: one.hashable)
        return st.one_of(
            _records(inner, hooks),
            _records(inner, hooks),
            st.lists(inner, min_size=2, max_size=3).map(_union),
            st.lists(_records(inner, hooks), min_size=2, max_size=2).map(_union),
            st.lists(inner, min_size=1, max_size=2).map(_tuple),
            st.builds(_collection, st.sampled_from([list, tuple]), inner),
            st.builds(_collection, st.sampled_from([set, frozenset]), hashable),
            st.builds(_dict, hashable, inner),
        )

    shallow = SCALARS | extend(SCALARS)
    return shallow | extend(shallow) | extend(shallow | extend(shallow))


# ---- values that do not quite match their type ------------------------------------------------------------------------------------------


def _as_subclass(value: Any) -> Any:
    subclass = type("Subclass", (type(value),), {})
    if isinstance(value, msgspec.Struct):
        return subclass(**msgspec.structs.asdict(value))
    if dataclasses.is_dataclass(value):
        return subclass(**{field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    return subclass(*value) if hasattr(value, "_fields") else subclass(value)


def _with_attribute(value: Any) -> Any:
    changed = copy.copy(value)
    object.__setattr__(changed, "undeclared", 1)
    return changed


def lossy_variants(value: Any) -> list[Callable[[], Any]]:
    """Returns ways to add something to the value that its declared type may not have room for."""
    variants: list[Callable[[], Any]] = []
    if isinstance(value, (list, tuple, dict, set, msgspec.Struct)) or dataclasses.is_dataclass(value):
        variants.append(lambda: _as_subclass(value))
    if dataclasses.is_dataclass(value) and hasattr(value, "__dict__"):
        variants.append(lambda: _with_attribute(value))
    if type(value) is dict and "a" in value:
        variants.append(lambda: {**value, "undeclared": value["a"]})
    return variants


def any_variants(value: Any) -> list[Callable[[], Any]]:
    """Returns those, and ways to replace the value by a similar one of another type."""
    others: list[Any] = [0, True, 1.0, 2**70, "5", None]
    if isinstance(value, enum.Enum):
        others = [value.value]
    elif isinstance(value, (datetime.datetime, datetime.time)):
        odd_zones = (SeasonalZone(), datetime.timezone(datetime.timedelta(seconds=30)), datetime.timezone(datetime.timedelta(hours=9), "JST"))  # fmt: skip
        others = [value.replace(fold=1), value.isoformat(), *(value.replace(tzinfo=zone) for zone in odd_zones)]
    elif isinstance(value, dict):
        others = [collections.OrderedDict(value), dict(reversed(value.items()))]
    elif isinstance(value, (list, tuple, set, frozenset)):
        others = [list(value), tuple(value)]
    elif isinstance(value, bytes):
        others = [bytearray(value)]
    return [*lossy_variants(value), *(lambda other=other: other for other in others)]


def altered(draw: st.DrawFn, value: Any, variants: Callable[[Any], list[Callable[[], Any]]]) -> Any:
    """Returns the value with a variant in place of itself, or of something inside it."""
    children: list[Any] = []
    if type(value) in (list, tuple, dict):
        children = list(value if type(value) is dict else range(len(value)))
    elif isinstance(value, msgspec.Struct) or dataclasses.is_dataclass(value):
        children = [name for name in FIELD_NAMES if hasattr(value, name)]
    own = variants(value)
    if not children or (own and draw(st.booleans())):
        return draw(st.sampled_from(own))() if own else value
    child = draw(st.sampled_from(children))
    if type(value) is tuple:
        return (*value[:child], altered(draw, value[child], variants), *value[child + 1 :])
    changed = copy.copy(value)
    if type(value) in (list, dict):
        changed[child] = altered(draw, value[child], variants)
    else:
        set_field(changed, child, altered(draw, getattr(value, child), variants))
    return changed


def fingerprint(value: Any) -> Any:
    """Returns everything that a command could observe about a value: types, order and attributes."""
    attributes = {name: fingerprint(one) for name, one in getattr(value, "__dict__", {}).items()} if not isinstance(value, enum.Enum) else {}  # fmt: skip
    if isinstance(value, dict):
        contents: Any = [(fingerprint(key), fingerprint(one)) for key, one in value.items()]
    elif isinstance(value, (set, frozenset)):
        contents = sorted(map(fingerprint, value), key=repr)
    elif isinstance(value, (list, tuple)):
        contents = list(map(fingerprint, value))
    elif isinstance(value, msgspec.Struct) or dataclasses.is_dataclass(value):
        contents = [fingerprint(getattr(value, name)) for name in FIELD_NAMES if hasattr(value, name)]
    else:
        contents = repr(value)
    return type(value), contents, sorted(attributes.items())
