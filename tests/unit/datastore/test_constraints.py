"""The constraints of pydantic and annotated-types hold for a datastore's arguments, and for what its commands change."""

import enum
import pickle
import re
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NewType, NotRequired, TypedDict
from unittest.mock import patch
from uuid import UUID
from zoneinfo import ZoneInfo

import annotated_types
import msgspec
import pydantic
import pytest
from pydantic import (
    UUID4,
    AfterValidator,
    AnyUrl,
    AwareDatetime,
    BaseModel,
    ConfigDict,
    EmailStr,
    Field,
    FiniteFloat,
    FutureDate,
    HttpUrl,
    PositiveInt,
    SecretStr,
    StringConstraints,
    UrlConstraints,
    create_model,
    field_validator,
    model_validator,
)

from raftify_ffi import ApplyError, Datastore, InvalidArgument, Refused, Table, command, query
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._values.constraints.check import ConstraintCheck
from raftify_ffi._values.types.resolving import resolved
from support.replicated.datastores import Pair


def shop_of(annotation):
    class Shop(Datastore):
        rows: Table[int, annotation]

        @command
        def take(self, value: annotation) -> None:
            pass

        @query
        def ask(self, value: annotation) -> None:
            pass

    return Shop


def in_command(state, body):
    return state.raft._bound(lambda _: body(), state)()


def unchecked_call(pair, method, value):
    """Returns what a caller in another language may send."""
    with patch.object(ConstraintCheck, "problem", return_value=None):
        return pair.encode(method, value)


def model_of(annotation, value, config=None):
    model = create_model("Model", value=(annotation, ...), __config__=config)
    return model, model.model_construct(value=value)


def assert_checked(annotation, valid, invalid):
    shop = shop_of(annotation)
    pair, state = Pair(shop), shop()
    pair.call(shop.take, valid)
    in_command(state, lambda: state.rows.update({1: valid}))

    with pytest.raises(InvalidArgument, match="is invalid: "):
        signature_of(shop.take).write((invalid,), {})
    (verdict,) = pair.prepare(unchecked_call(pair, shop.take, invalid))
    assert verdict.cause.code == "raftify.wrong_call" and "is invalid: " in verdict.text
    with pytest.raises(Refused, match="is invalid: "):
        pair.follower.query(unchecked_call(pair, shop.ask, invalid))
    with pytest.raises(TypeError, match="is invalid: "):
        in_command(state, lambda: state.rows.update({1: invalid}))
    assert state.rows[1] == valid


type Positive = PositiveInt
Cents = NewType("Cents", PositiveInt)

NOON = datetime(2027, 1, 1, 12, tzinfo=ZoneInfo("Europe/Paris"))


class WorkEmail(EmailStr):
    @classmethod
    def _validate(cls, value):
        raise AssertionError("this validator belongs to the application")


class Cat(BaseModel):
    age: PositiveInt


class Dog(BaseModel):
    age: int


class Open(BaseModel, extra="allow", str_max_length=1):
    __pydantic_extra__: dict[str, PositiveInt]


#: A type, a valid value and an invalid one.
CASES = [
    (PositiveInt, 1, 0),
    (Positive, 1, 0),
    (Cents, 1, 0),
    (Annotated[int, annotated_types.Interval(gt=0, lt=5)], 4, 5),
    (Annotated[float, Field(multiple_of=0.5)], 1, 1.25),
    (FiniteFloat, 1.0, float("inf")),
    (Annotated[Decimal, Field(ge=0, decimal_places=2)], Decimal("1.25"), Decimal("1.255")),
    (Annotated[date, Field(gt=date(2000, 1, 1))], date(2000, 1, 2), date(2000, 1, 1)),
    (UUID4, UUID(int=0, version=4), UUID(int=0, version=1)),
    (Annotated[str, Field(pattern=r"^\p{Lu}\w+$")], "Émile", "émile"),
    (Annotated[str, Field(pattern=re.compile(r"^(?!admin)"))], "ann", "admin"),
    (Annotated[str, StringConstraints(to_lower=True, pattern="^[A-Z]{3}$")], "usd", "us"),
    (Annotated[str, StringConstraints(strip_whitespace=True, min_length=1)], "a", " "),
    (Annotated[str, StringConstraints(ascii_only=True)], "e", "é"),
    (annotated_types.LowerCase[str], "a", "A"),
    (Annotated[str | None, Field(max_length=1)], None, "ab"),
    (Annotated[str, Field(min_length=5)] | Literal["all"], "all", "any"),
    (PositiveInt | bool, False, 0),
    (Annotated[list[int], Field(min_length=1)], [1], []),
    (list[PositiveInt], [1], [1, 0]),
    (frozenset[PositiveInt], frozenset([1]), frozenset([0])),
    (tuple[str, PositiveInt], ("a", 1), ("a", 0)),
    (dict[PositiveInt, int], {1: 0}, {0: 1}),
    (dict[int, PositiveInt], {0: 1}, {1: 0}),
    (frozendict[int, PositiveInt], frozendict({0: 1}), frozendict({1: 0})),
    (Annotated[datetime, Field(gt=NOON)], NOON.replace(hour=13), NOON),
    (Annotated[SecretStr, Field(min_length=3)], SecretStr("abc"), SecretStr("ab")),
    (Annotated[HttpUrl, Field(max_length=12)], HttpUrl("http://a.b"), HttpUrl("http://a.b/long")),
    (Annotated[AnyUrl, UrlConstraints(allowed_schemes=["s3"])], AnyUrl("s3://a"), AnyUrl("ftp://a")),
    (Annotated[HttpUrl, Field(max_length=12), AfterValidator(str)] | None, "http://a.b/", "http://a.b/long"),
    (Annotated[int, Field(gt=0), AfterValidator(int), Field(gt=-5)], 1, 0),
    (Annotated[int, Field(gt=-5), AfterValidator(int), Field(gt=0)], 1, 0),
    (Annotated[str, Field(pattern="a"), AfterValidator(str), Field(pattern="b"), Field(pattern="c")], "abc", "ac"),
    (Annotated[PositiveInt | float, Field(gt=-5)], 1, 0),
    (Cat | Dog, Dog(age=0), Cat.model_construct(age=0)),
    (Open, Open(size=1), Open.model_construct(size=0)),
]
CASES_IN_MODELS = [
    (WorkEmail, "ann@example.org", "ann"),
    (EmailStr, "ann@example.org", "ann"),
    (EmailStr | Literal[""], "", "ann"),
    (AwareDatetime, datetime(2027, 1, 1, tzinfo=UTC), datetime(2027, 1, 1)),
    (FutureDate, date.max, date.min),
]


@pytest.mark.parametrize(("annotation", "valid", "invalid"), CASES, ids=lambda one: str(one)[-40:])
def test_a_constraint_holds_outside_a_model(annotation, valid, invalid):
    assert_checked(annotation, valid, invalid)


@pytest.mark.parametrize(("annotation", "valid", "invalid"), CASES + CASES_IN_MODELS, ids=lambda one: str(one)[-40:])
def test_a_constraint_holds_in_a_model(annotation, valid, invalid):
    model, value = model_of(annotation, valid)
    assert_checked(model, value, model.model_construct(value=invalid))


@pytest.mark.parametrize(
    ("config", "annotation", "valid", "invalid"),
    [({"str_max_length": 1}, list[str], ["a"], ["ab"]), ({"allow_inf_nan": False}, float, 1.0, float("inf"))],
)
def test_the_configuration_of_a_model_counts(config, annotation, valid, invalid):
    model, value = model_of(annotation, valid, ConfigDict(**config))
    assert_checked(model, value, model.model_construct(value=invalid))


@pytest.mark.parametrize(
    "annotation",
    [
        Annotated[int, Field(gt=0), Field(gt=-5)],
        Annotated[Positive | None, Field(gt=-5)],
        Annotated[Positive, AfterValidator(int), Field(gt=-5)],
        Annotated[PositiveInt, pydantic.BeforeValidator(int), Field(gt=-5)],
        Annotated[PositiveInt, pydantic.WrapValidator(lambda value, handler: handler(value)), Field(gt=-5)],
        Annotated[PositiveInt, annotated_types.Predicate(bool), Field(gt=-5)],
        Annotated[PositiveInt | Literal[7], Field(gt=-5)],
    ],
)
def test_an_outer_limit_replaces_an_inner_one_only_where_it_does_in_pydantic(annotation):
    try:
        is_valid = pydantic.TypeAdapter(annotation).validate_python(-1) == -1
    except pydantic.ValidationError:
        is_valid = False
    assert (ConstraintCheck.of("value", resolved(annotation)).problem(-1) is None) == is_valid


@pytest.mark.parametrize("text", ["a", "b"])
def test_an_argument_must_match_the_patterns_of_both_libraries(text):
    model, value = model_of(Annotated[str, msgspec.Meta(pattern="a"), Field(pattern="b")], text)
    with pytest.raises(InvalidArgument, match="String should match pattern"):
        signature_of(shop_of(model).take).write((value,), {})


@pytest.mark.parametrize(("annotation", "plain"), [(EmailStr, "str"), (AwareDatetime, "datetime")])
def test_a_type_that_needs_a_model_says_so(annotation, plain):
    with pytest.raises(TypeError, match=f"only within a pydantic model; .* or declare {plain}$"):
        shop_of(annotation)


class Size(enum.StrEnum):
    LARGE = "large"


@pydantic.dataclasses.dataclass
class Label:
    text: str


@pytest.mark.parametrize("value", [Size.LARGE, Label("large")], ids=["enum", "pydantic dataclass"])
def test_the_configuration_does_not_limit_what_pydantic_exempts(value):
    model, _ = model_of(type(value), value, ConfigDict(str_max_length=1))
    shop, row = shop_of(model), model(value=value)
    state = shop()

    state.take(row)
    in_command(state, lambda: state.rows.update({1: row}))
    assert state.rows[1] == row


class Struct(msgspec.Struct):
    count: PositiveInt


class Named(NamedTuple):
    count: PositiveInt


class Keyed(TypedDict):
    count: PositiveInt
    other: NotRequired[PositiveInt]


@dataclass
class Box[T]:
    count: T


@pydantic.dataclasses.dataclass
class Validated:
    count: int = Field(gt=0)


@pytest.mark.parametrize("record", [Struct, Named, Keyed, Box[PositiveInt], Validated], ids=str)
def test_a_constraint_holds_in_every_kind_of_record(record):
    if record is Validated:
        invalid = Validated(1)
        invalid.count = 0
    else:
        invalid = record(count=0) if isinstance(record, type) else Box(0)
    assert_checked(record, record(count=1) if isinstance(record, type) else Box(1), invalid)


def test_no_validator_of_the_application_runs():
    runs = []

    def note(value):
        runs.append(value)
        return value

    class Order(BaseModel):
        count: Annotated[int, AfterValidator(note), Field(gt=0)]
        _field = field_validator("count")(note)
        _model = model_validator(mode="after")(note)

    assert_checked(Order, Order.model_construct(count=1), Order.model_construct(count=0))
    assert runs == []


def test_the_error_names_the_field_and_not_its_value():
    model, value = model_of(EmailStr, "hunter2")
    with pytest.raises(InvalidArgument, match=r"`Model\.value` is invalid: .*not a valid email address") as caught:
        signature_of(shop_of(model).take).write((value,), {})
    assert "hunter2" not in str(caught.value)


def test_a_constraint_that_cannot_be_checked_rejects_the_class():
    with pytest.raises(TypeError, match=r"Shop\.rows.* has a constraint that pydantic cannot check"):
        shop_of(Annotated[str, Field(pattern="(")])


def test_types_without_such_constraints_get_no_check():
    shop = shop_of(model_of(Annotated[str, Field(description="any", strict=True)], "")[0])
    assert shop().rows.declared.constraints is None
    assert type(signature_of(shop.take)._arguments._exact).__name__ == "ArgumentCodec"


# ---- defaults --------------------------------------------------------------------------------------------------------


class Profile(BaseModel):
    nick: str = Field("", min_length=3)
    email: EmailStr = None
    tags: list[str] = Field(default_factory=lambda: ["a"], min_length=2)


@dataclass
class Counter:
    count: PositiveInt = 0
    steps: Annotated[list[int], Field(min_length=2)] = field(default_factory=list)


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        (Profile(), Profile.model_construct(nick="a")),
        (Profile(), Profile.model_construct(tags=[])),
        (Profile(), Profile.model_construct(set(), nick="a")),
        (Counter(), Counter(-1)),
        (Counter(), Counter(steps=[1])),
    ],
)
def test_only_the_default_of_a_field_is_exempt(valid, invalid):
    assert_checked(type(valid), valid, invalid)


class Till(Datastore):
    float: PositiveInt = 0

    @command
    def set(self, amount: PositiveInt = 0, change: int = 0) -> None:
        self.float = amount + change


def test_the_defaults_of_a_parameter_and_of_a_field_of_the_class_are_exempt():
    pair = Pair(Till)
    pair.call(Till.set, 5)
    pair.call(Till.set)
    with pytest.raises(InvalidArgument, match="`amount` is invalid: Input should be greater than 0"):
        pair.call(Till.set, -1)
    with pytest.raises(ApplyError, match=r"`Till\.float` is invalid"):
        pair.call(Till.set, 1, -2)
    assert pair.state.float == 0


# ---- old rows --------------------------------------------------------------------------------------------------------


class Loose(BaseModel):
    balance: int
    email: str
    tags: list[str]
    note: str = ""


class Tight(BaseModel):
    balance: int = Field(ge=0)
    email: EmailStr
    tags: list[Annotated[str, Field(min_length=2)]] = Field(max_length=1)
    note: str = ""


def bank_of(account, key=int):
    class Bank(Datastore):
        accounts: Table[key, account]
        drafts: Table[int, Loose]

        @command
        def run(self, code: str) -> None:
            exec(code, {"self": self, "Loose": Loose, "row": self.accounts.get(0)})

    return Bank


@pytest.fixture
async def run():
    """Runs code as a command of a release whose constraints the row 0 breaks."""
    pair = Pair(loose := bank_of(Loose))
    pair.call(loose.run, "self.accounts[0] = self.drafts[5] = Loose(balance=-5, email='ann', tags=['a', 'b', 'cc'])")
    await pair.restart(tight := bank_of(Tight, PositiveInt))
    return lambda code: pair.call(tight.run, code)


async def test_an_old_row_can_be_edited_and_repaired(run):
    for code in [
        "assert row.balance == -5",
        "row.note = 'seen'",
        "row.tags.pop(0)",
        "self.accounts[0] = row.model_copy(update={'email': 'ann@example.org'})",
        "row.balance = 0",
    ]:
        run(code)


async def test_a_changed_value_must_meet_the_constraints(run):
    for code, place in [
        ("row.balance -= 1", "Tight.balance"),
        ("row.email = 'bob'", "Tight.email"),
        ("row.tags.append('dd')", "Tight.tags"),
        ("row.tags[0] = 'x'", "Tight.tags"),
        ("self.accounts[1] = row", "Tight.balance"),
        ("self.accounts = {1: row}", "Tight.balance"),
        ("self.accounts = self.drafts", "Tight.balance"),
        ("self.accounts[-1] = row", "the key of Bank.accounts"),
    ]:
        with pytest.raises(ApplyError, match=f"`{place}` is invalid"):
            run(code)


@dataclass
class Stock:
    count: int
    note: str = ""


@dataclass
class LimitedStock:
    count: Annotated[int, msgspec.Meta(ge=0)]
    note: str = ""


@dataclass
class CheckedStock:
    count: PositiveInt
    note: str = ""


@dataclass
class NewerStock(Stock):
    shelf: str = ""


def depot_of(stock, spare, key=int):
    class Depot(Datastore):
        rows: Table[key, stock]
        spares: Table[int, spare]

        @command
        def run(self, code: str) -> None:
            exec(code, {"self": self, "replace": replace})

    return Depot


@pytest.mark.parametrize("tight", [LimitedStock, CheckedStock])
@pytest.mark.parametrize(("loose", "spare"), [(Stock, Stock), (Stock, NewerStock), (NewerStock, Stock)])
async def test_a_key_keeps_its_old_violations_however_a_command_assigns_its_row(tight, loose, spare):
    pair = Pair(old := depot_of(loose, spare))
    pair.call(old.run, "self.rows[0], self.spares[0] = {'count': -5}, {'count': -5}")
    await pair.restart(new := depot_of(tight, spare, PositiveInt))

    for code in [
        "self.rows = dict(self.rows)",
        "self.rows = {key: replace(row, note='seen') for key, row in self.rows.items()}",
        "self.rows = self.spares",
        "self.rows[0] = self.rows.pop(0)",
        "row = self.rows[0]; self.rows.clear(); self.rows[0] = row",
    ]:
        pair.call(new.run, code)
        assert pair.state.rows[0].count == -5

    for code in [
        "self.rows = {0: replace(self.rows[0], count=-6)}",
        "self.spares[0].count = -6; self.rows = self.spares",
        "self.spares[1] = self.spares[0]; self.rows = self.spares",
        "self.rows[1] = self.rows.pop(0)",
    ]:
        with pytest.raises(ApplyError, match="count"):
            pair.call(new.run, code)

    _, verdict = pair.prepare(pair.encode(new.run, "del self.rows[0]"), pair.encode(new.run, "self.rows = self.spares"))
    assert "count" in verdict.text or "the key of" in verdict.text


def test_one_secret_that_breaks_a_constraint_does_not_excuse_another():
    check = ConstraintCheck.of("key", Annotated[SecretStr, Field(min_length=3)])
    assert check.new_problem(SecretStr("a"), lambda: SecretStr("a")) is None
    assert check.new_problem(SecretStr("b"), lambda: SecretStr("a"))


async def test_a_release_that_lacks_a_field_checks_its_own_constraints():
    newer = bank_of(create_model("Account", __base__=Loose, nick=(str, "")))
    pair = Pair(newer)
    pair.call(newer.run, "self.accounts[0] = dict(balance=5, email='ann', tags=[], note='', nick='a')")
    await pair.restart(older := bank_of(Tight))

    pair.call(older.run, "row.balance = 0")
    with pytest.raises(ApplyError, match=r"`Tight\.balance` is invalid"):
        pair.call(older.run, "row.balance = -1")


async def test_a_migration_carries_over_what_breaks_a_constraint():
    old = bank_of(Loose)

    class Bank(Datastore, version=2, before=old):
        accounts: Table[PositiveInt, Tight]

        def upgrade(self, old) -> None:
            self.accounts = {key: Tight.model_construct(**vars(row)) for key, row in old.accounts.items()}

    pair = Pair(old)
    pair.call(old.run, "self.accounts[0] = Loose(balance=-5, email='ann', tags=[])")
    await pair.restart(Bank)
    await pair.upgrade(2)
    assert pair.state.accounts[0].balance == -5


class Ledger(Datastore):
    accounts: Table[int, Tight]


def test_a_pickled_object_keeps_its_constraints():
    ledger = pickle.loads(pickle.dumps(Ledger()))
    with pytest.raises(TypeError, match=r"`Tight\.balance` is invalid"):
        in_command(ledger, lambda: ledger.accounts.update({1: Tight.model_construct(balance=-1, email="", tags=[])}))
