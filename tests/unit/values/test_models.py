"""pydantic models as fields, arguments, results and rows."""

import enum
import re
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from ipaddress import IPv4Address
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeAliasType, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from msgspec import msgpack
from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, JsonValue, PositiveInt, create_model
from typing_extensions import TypedDict  # as applications that also support older Pythons do

from raftify_ffi import InvalidArgument, Json, Refused, Replicated, Table, command
from raftify_ffi._classes.definition.description import description_of
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._classes.size.size_walk import SizeWalk
from raftify_ffi._values.codec.compare import is_frozen
from raftify_ffi._values.types.annotations import analyze_type
from raftify_ffi.cli._calls import values_of
from support.replicated.digest_passes import differences
from support.replicated.models import described
from support.replicated.replica import Replica, holder_of

T = TypeVar("T")


class Color(enum.Enum):
    RED = "red"


class Line(BaseModel):
    item: str
    count: int = Field(default=1, ge=1)


class Point(BaseModel, frozen=True):
    x: int = 0
    y: float = 0.0


class Order(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    lines: list[Line] = []
    by_name: dict[str, Line] = {}
    corners: frozenset[Point] = frozenset()
    color: Color | None = None
    price: Decimal = Decimal(0)
    placed: AwareDatetime | None = None
    details: dict[str, JsonValue] = {}


class Page(BaseModel, Generic[T]):
    items: list[T]


class Empty(BaseModel):
    pass


class Early(BaseModel):
    late: Late | None = None
    later: list[Late] = []
    extra: Json = None


class Late(BaseModel):
    day: date


@dataclass
class Boxed:
    line: Line
    spare: list[Line] = field(default_factory=list)


@dataclass
class GenericBox(Generic[T]):
    content: T


@dataclass
class Either:
    value: Line | str


class Pair(NamedTuple):
    line: Line
    number: int = 0


class Keyed(TypedDict, total=False):
    line: Line
    number: int


class Sent(msgspec.Struct, tag=True, rename="camel"):
    first_line: Line


class Lost(msgspec.Struct, tag=True):
    reason: str


class AroundDataclass(BaseModel):
    box: Boxed


Lines = TypeAliasType("Lines", list[Line])


class WithAlias(BaseModel):
    lines: Lines


LINE = Line(item="tea")
ORDER = Order(
    lines=[LINE, Line(item="jam", count=1)],
    by_name={"b": LINE, "a": LINE},
    corners=frozenset(Point(x=number) for number in range(5)),
    color=Color.RED,
    price=Decimal("1.50"),
    placed="2027-01-02T03:04:05+02:00",
    details={"tags": ["a", None, 1.5]},
)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Order, ORDER),
        (Order, Order()),
        (Order, Order(placed="2027-01-02T03:04:05Z")),
        (Empty, Empty()),
        (Early, Early(late={"day": "2027-01-02"}, later=[{"day": "2027-01-03"}], extra=[1])),
        (Page[Line], Page[Line](items=[LINE])),
        (WithAlias, WithAlias(lines=[LINE])),
        (Line | None, None),
        (Line | str | list[Line], LINE),
        (Line | str | list[Line], [LINE]),
        (Line | str | list[Line], "tea"),
        (tuple[int, Line], (1, LINE)),
        (tuple[Line, ...], (LINE, LINE)),
        (set[Point], {Point(x=1), Point(y=2.0)}),
        (Boxed, Boxed(LINE, [LINE])),
        (GenericBox[Line], GenericBox(LINE)),
        (Either, Either(LINE)),
        (Pair, Pair(LINE, 2)),
        (Keyed, {"number": 1, "line": LINE}),
        (Keyed, {}),
        (Sent | Lost, Sent(LINE)),
        (Sent | Lost, Lost("rain")),
        (AroundDataclass, AroundDataclass(box=Boxed(LINE))),
        (dict[str, JsonValue], {"a": [1, {"b": None}]}),
    ],
)
async def test_a_value_arrives_as_it_was_sent_and_survives_a_restart(annotation: Any, value: Any) -> None:
    holder = holder_of(annotation)
    replica = Replica(holder)
    replica.call(holder.put, value)
    assert described(replica.state.values["a"]) == described(value)
    await replica.restart()
    assert described(replica.call(holder.get)) == described(value)


class Shop(Replicated):
    orders: dict[str, Order]
    rows: Table[str, Order]

    def __init__(self) -> None:
        self.orders = {"first": Order(id=UUID(int=1))}
        self.rows = Table()

    @command
    def put(self, key: str, order: Order) -> Order:
        self.orders[key] = self.rows[key] = order
        return self.rows[key]

    @command
    def add(self, line: Line = LINE) -> Line:
        return line

    @command
    def force(self, key: str, count: int) -> Order:
        return self.put(key, Order(id=UUID(int=2), lines=[LINE.model_copy(update={"count": count})]))


def send(replica: Replica, name: str, **arguments: Any) -> Any:
    """Calls a command as a client in another language does."""
    return msgpack.decode(replica.apply(replica.machine.interface.beginning(name) + msgpack.encode(arguments)))


def test_a_model_is_a_map_of_its_fields_with_the_unset_names() -> None:
    write = signature_of(Shop.add).write
    assert write((), {}) == msgpack.encode({"line": {"count": 1, "item": "tea", "__unset__": ["count"]}})
    assert write((Line(item="tea", count=1),), {}) == msgpack.encode({"line": {"count": 1, "item": "tea"}})
    assert signature_of(Shop.add).text == (
        "(line: {__unset__?: list[str], count: int(ge=1), item: str}) -> {__unset__?: list[str], count: int, item: str}"
    )


async def test_no_code_of_a_model_runs_when_it_is_encoded_or_decoded() -> None:
    runs = []

    class Account(BaseModel):
        first: str = Field(alias="second")
        second: str = Field(alias="first")
        cents: int
        token: int = Field(default_factory=lambda: runs.append("factory") or 7, exclude=True)

        @pydantic.field_validator("cents")
        @classmethod
        def in_cents(cls, value: int) -> int:
            runs.append("validator")
            return value * 100

        @pydantic.field_serializer("cents")
        def as_text(self, value: int) -> str:
            runs.append("serializer")
            return str(value)

        @pydantic.computed_field
        def total(self) -> int:
            runs.append("computed")
            return self.cents

    account = Account(first="a", second="b", cents=3)
    holder = holder_of(Account)
    replica = Replica(holder)
    replica.call(holder.put, account)
    await replica.restart()

    assert vars(replica.call(holder.get)) == {"first": "b", "second": "a", "cents": 300, "token": 7}
    assert sorted(runs) == ["factory", "validator"]


def test_a_decoded_model_is_an_ordinary_one() -> None:
    order = Replica(Shop).call(Shop.put, "a", ORDER)
    assert order == ORDER
    assert order.model_dump_json(exclude={"corners"}) == ORDER.model_dump_json(exclude={"corners"})

    line = order.lines[0].model_copy(deep=True)
    line.count = 2
    assert (line.model_fields_set, order.lines[0].model_fields_set) == ({"item", "count"}, {"item"})


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ({"item": "tea", "count": 0}, "Expected `int` >= 1 - at `$.line.count`"),
        ({"item": 5, "count": 1}, "Expected `str`, got `int` - at `$.line.item`"),
        ({"item": "tea"}, "missing required field `count`"),
        ({"item": "tea", "count": 1, "size": 2}, "unknown or missing: size"),
        *(
            ({"item": "tea", "count": 1, "__unset__": names}, "`__unset__` must name fields of its model")
            for names in ([], ["size"], ["count", "count"])
        ),
        ({"item": "tea", "count": 1, "__unset__": "count"}, "Expected `array`"),
    ],
)
def test_a_node_refuses_an_invalid_model(line: Any, reason: str) -> None:
    with pytest.raises(Refused, match=re.escape(reason)):
        send(Replica(Shop), "add", line=line)


def test_the_cli_sends_fields_by_name() -> None:
    replica = Replica(Shop)
    (add,) = (one for one in description_of(replica.machine.interface).methods if one.name == "add")
    assert send(replica, "add", **values_of(add, ['{"item": "jam", "count": 2}'], None)) == {"item": "jam", "count": 2}
    assert send(replica, "add", **values_of(add, [], None))["__unset__"] == ["count"]


@pytest.mark.parametrize(
    ("annotation", "valid", "invalid"),
    [
        (PositiveInt, 1, 0),
        (Annotated[int | None, Field(le=5, multiple_of=5)], None, 4),
        (Annotated[float, Field(gt=0, ge=0)], 0.5, 0.0),
        (list[Annotated[str, Field(max_length=2)]], ["ab"], ["abc"]),
        (Annotated[list[Line], Field(min_length=1)], [LINE], []),
        (pydantic.constr(pattern="^a"), "ab", "ba"),
        (pydantic.conint(lt=3), 2, 3),
        (AwareDatetime, datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 1)),
        (pydantic.NaiveDatetime, datetime(2027, 1, 1), datetime(2027, 1, 1, tzinfo=UTC)),
    ],
)
async def test_the_constraints_of_a_deterministic_class_apply_only_to_arguments(
    annotation: Any, valid: Any, invalid: Any
) -> None:
    model = create_model("Model", value=(annotation, ...))
    holder = holder_of(model)
    replica = Replica(holder)
    replica.call(holder.put, model(value=valid))

    bypassed = model.model_construct(value=invalid)
    with pytest.raises(InvalidArgument, match=r"at `\$.value.value|`Model.value` is invalid"):
        replica.call(holder.put, bypassed)

    replica.state.values["a"] = bypassed
    await replica.restart()
    assert replica.call(holder.get).value == invalid


def test_a_row_may_violate_a_constraint() -> None:
    assert Replica(Shop).call(Shop.force, "a", 0).lines[0].count == 0


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Annotated[float, Field(multiple_of=0.1)], 0.3),
        (Annotated[Decimal, Field(gt=0, max_digits=3)], Decimal("1.5")),
        (Annotated[str, Field(pattern=r"^\p{L}+$")], "é"),
        (Annotated[str, Field(pattern="^[[:alpha:]]+$")], "b"),
        (Annotated[str, Field(pattern=r"^\w+$")], "हिन्दी"),
        (Annotated[int, Field(le=2**70)], 1),
        (Annotated[date, Field(gt=date(2000, 1, 1))], date(2027, 1, 1)),
        (tuple[int, int] | PositiveInt, (1, 2)),
        (Literal["none"] | Annotated[str, Field(min_length=5)], "none"),
        (pydantic.PastDate, date(2000, 1, 1)),
    ],
)
def test_a_constraint_that_msgspec_cannot_express_rejects_no_valid_value(annotation: Any, value: Any) -> None:
    model = create_model("Model", value=(annotation, ...))
    holder = holder_of(model)
    replica = Replica(holder)
    replica.call(holder.put, model(value=value))
    assert replica.call(holder.get).value == value


@pytest.mark.parametrize(
    ("annotation", "default", "text"),
    [
        (str, None, "None | str"),
        (int, Field(None, ge=1), "None | int(ge=1)"),
        (Line, None, "None | {__unset__?: list[str], count: int(ge=1), item: str}"),
        (JsonValue, None, "Json"),
        (str | None, Field(None, min_length=1), "None | str(min_length=1)"),
        (str, Field("", min_length=1, max_length=5), "str(max_length=5)"),
        (float | None, Field(0, gt=0, le=1), "None | float(le=1.0)"),
        (list[PositiveInt], Field(default_factory=list, min_length=1), "list[int(gt=0)]"),
    ],
)
async def test_a_field_can_hold_a_default_that_pydantic_would_reject(annotation: Any, default: Any, text: str) -> None:
    model = create_model("Model", value=(annotation, default))
    assert analyze_type(model, is_argument=True).text == f"{{__unset__?: list[str], value: {text}}}"

    holder = holder_of(model)
    replica = Replica(holder)
    replica.call(holder.put, model())
    await replica.restart()
    stored = replica.call(holder.get)
    assert (stored, stored.model_fields_set) == (model(), set())


@pytest.mark.parametrize(
    ("annotation", "options"),
    [
        (pydantic.constr(pattern="^[A-Z]+$", to_lower=True), {}),
        (Annotated[str, Field(pattern="^[A-Z]+$")], {"str_to_lower": True}),
    ],
)
def test_a_string_need_not_match_its_pattern_once_its_case_has_changed(annotation: Any, options: Any) -> None:
    model = with_field(annotation, **options)
    holder = holder_of(model)
    replica = Replica(holder)
    replica.call(holder.put, model(value="EUR"))
    assert replica.call(holder.get).value == "eur"


def test_the_string_lengths_of_a_config_are_constraints() -> None:
    model = create_model("Model", __config__=ConfigDict(str_max_length=2), names=(list[str], ...))
    assert "list[str(max_length=2)]" in analyze_type(model, is_argument=True).text


def test_an_email_address_is_a_string() -> None:
    class User(BaseModel):
        email: pydantic.EmailStr

    holder = holder_of(User)
    replica = Replica(holder)
    replica.call(holder.put, User(email="ann@EXAMPLE.com"))
    assert replica.call(holder.get).email == "ann@example.com"


def test_constraints_stay_ignored_outside_a_model() -> None:
    assert analyze_type(list[PositiveInt], is_argument=True).text == "list[int]"


class Private(BaseModel):
    _cache: int = 0


class Tree(BaseModel):
    children: list[Tree]


@dataclass
class Painted:
    color: Color


def with_field(annotation: Any, **options: Any) -> Any:
    return create_model("Model", __config__=ConfigDict(**options), value=(annotation, ...))


@pytest.mark.parametrize(
    ("annotation", "message"),
    [
        (Private, "Private._cache is a private attribute.*make it a field"),
        (with_field(Any), "Model.value: Any is not supported.*pydantic.JsonValue"),
        (with_field(Painted, use_enum_values=True), "Model.value: with use_enum_values=True.*Literal"),
        (with_field(IPv4Address), "Model.value: IPv4Address is not supported.*such as str"),
        (Page, r"Page is generic.*Page\[int\]"),
        (BaseModel, "name your own model"),
        (Tree, "Tree is recursive"),
        (dict[Point, int], "dict keys must be scalars"),
        (dict[tuple[Point], int], "a dict key cannot contain a pydantic model"),
    ],
)
def test_an_unsupported_model_is_rejected_with_the_way_out(annotation: Any, message: str) -> None:
    with pytest.raises(TypeError, match=f"Holder.*{message}"):
        holder_of(annotation)


def test_use_enum_values_is_harmless_without_enums() -> None:
    assert analyze_type(with_field(Order, use_enum_values=True)).models


class Gift(Line):
    wrapping: str = ""


class Open(BaseModel, extra="allow"):
    item: str
    count: int


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (Gift(item="tea"), "Gift, which would be restored as a different type"),
        (LINE.model_copy(update={"size": 1}), "the attribute Line.size"),
        (Open(item="tea", count=1, size=1), "Open.model_extra, which the declared type does not have"),
        (Line.model_construct(), "Line.item has no value"),
    ],
)
def test_an_argument_that_would_lose_data_is_rejected(line: Any, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        Replica(Shop).call(Shop.add, line)


@pytest.mark.parametrize(
    ("order", "reason"),
    [
        (Order().model_copy(update={"price": []}), "not a valid"),
        (Order().model_copy(update={"size": 1}), "the attribute Order.size"),
        (Order.model_construct(_fields_set={"size"}), "model_fields_set would be restored with a change in 'size'"),
    ],
)
async def test_a_snapshot_fails_for_a_model_that_a_restart_would_change(order: Order, reason: str) -> None:
    replica = Replica(Shop)
    replica.state.orders["a"] = order
    with pytest.raises(TypeError, match=reason):
        await replica.snapshot()


async def test_a_restart_keeps_what_commands_have_stored_in_a_model() -> None:
    class Reading(BaseModel):
        at: datetime
        total: float = 0
        count: int = 0

        @cached_property
        def double(self) -> int:
            return 2 * self.count

    holder = holder_of(Reading)
    replica = Replica(holder)
    reading = replica.state.values["a"] = Reading(at=datetime(2027, 3, 27, tzinfo=ZoneInfo("Europe/Paris")))
    reading.count = 2**80
    assert reading.double

    await replica.restart()
    restored = replica.state.values["a"]
    assert (restored.at + timedelta(days=2)).utcoffset() == timedelta(hours=2)
    assert (type(restored.total), restored.count, restored.model_fields_set) == (int, 2**80, {"at", "count"})


async def test_a_snapshot_has_the_models_as_they_were_when_it_began() -> None:
    replica = Replica(Shop)
    chunks = await replica.machine.snapshot()
    replica.state.orders["first"].price = Decimal(5)
    replica.machine.restore(b"".join([chunk async for chunk in chunks]))
    assert described(replica.state.orders) == described(Shop().orders)


@pytest.mark.parametrize("lines", [0, 6000])
async def test_digests_compare_the_set_fields_in_models_of_any_size(lines: int) -> None:
    order = Order(lines=[LINE] * lines)
    first, second = Replica(Shop), Replica(Shop)
    for replica in (first, second):
        replica.call(Shop.put, "a", order)
    await second.restart()
    assert described(second.state.orders["a"]) == described(order)
    assert not await differences(first.machine.digest, second.machine.digest)

    second.state.orders["a"].color = None
    assert await differences(first.machine.digest, second.machine.digest) == ["Shop.orders['a']"]


def test_the_size_of_a_state_includes_the_contents_of_models() -> None:
    replica = Replica(Shop)
    replica.state.orders["a"] = Order(lines=[Line(item="x" * 100_000)])
    walk = SizeWalk(replica.state)
    list(walk.steps)
    assert 100_000 < walk.size < 110_000


def test_frozen_models_are_recognized() -> None:
    assert [is_frozen(cls) for cls in (Point, Line)] == [True, False]
    assert [analyze_type(cls).fixed for cls in (Point, Line)] == [True, False]


@pytest.mark.parametrize("annotation", [Json, dict[str, str | int]])
def test_a_type_without_models_still_rejects_one(annotation: Any) -> None:
    holder = holder_of(annotation)
    replica = Replica(holder)
    replica.state.values["a"] = LINE
    with pytest.raises(Exception, match="Encoding objects of type Line is unsupported"):
        replica.call(holder.get)
