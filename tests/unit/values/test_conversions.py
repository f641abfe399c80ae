"""A conversion to the declared type never changes what a value means."""

import enum
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import pytest
from msgspec import Meta, Raw, msgpack
from pydantic import BaseModel, Field, SecretStr

from raftify_ffi import ApplyError, Datastore, Index, InvalidArgument, Json, Replicated, Table, command
from raftify_ffi._model.store import placed
from raftify_ffi._new_machine import new_machine
from support.programs import zoned_node
from support.replicated.datastores import Pair
from support.replicated.replica import Replica
from support.replicated.round_trips import PARIS, Plan, Position, Role, Size

MEETING = datetime(2027, 3, 24, 9, tzinfo=PARIS)


def keeper(base, annotation, value, key=("a", str)):
    class Keeper(base):
        rows: Table[key[1], annotation]

        def __init__(self):
            self.rows = Table()

        @command
        def take(self, value: annotation) -> None:
            pass

        @command
        def keep(self) -> None:
            self.rows[key[0]] = value

        @command
        def give(self) -> annotation:
            return value

    return Keeper


def kept(cls, format=None):
    nodes = Pair(cls) if format is None else Replica(cls, format=format)
    nodes.call(cls.keep)
    (entry,) = nodes.state.rows.items()
    return entry


def assert_rejected(annotation, value, problem):
    cls = keeper(Datastore, annotation, value)
    with pytest.raises(InvalidArgument, match=problem):
        Pair(cls).call(cls.take, value)
    for method in (cls.keep, cls.give):
        with pytest.raises(ApplyError, match=problem):
            Pair(cls).call(method)


@pytest.mark.parametrize(
    ("annotation", "value", "problem", "in_format_9"),
    [
        (Role, Plan.FREE, "Plan.FREE, which would become Role.ADMIN", Role.ADMIN),
        (dict[Role, int], {Plan.FREE: 1}, "Plan.FREE", {Role.ADMIN: 1}),
        (dict[str, Role], frozendict(a=Plan.FREE), "Plan.FREE", {"a": Role.ADMIN}),
        (set[Role], [Plan.FREE, Role.ADMIN], "Plan.FREE", {Role.ADMIN}),
        (Position, Size(1.0, 2.0), "Size.width, which would become Position.latitude", Position(1.0, 2.0)),
    ],
)
def test_a_value_of_another_class_is_rejected_from_format_10(annotation, value, problem, in_format_9):
    assert_rejected(annotation, value, problem)

    cls = keeper(Replicated, annotation, value)
    with pytest.raises(TypeError, match=problem):
        kept(cls, format=10)
    assert kept(cls, format=9) == ("a", in_format_9)
    assert Replica(cls, format=9).call(cls.give) == in_format_9


class Member(BaseModel, use_enum_values=True):
    role: Role = Role.ADMIN
    roles: dict[str, list[Role | None]] = {}
    admin: Literal[Role.ADMIN] | None = None
    number: int = 0


class Tier(enum.Enum):
    GOLD = 99


@pytest.mark.parametrize("fields", [{"role": Plan.FREE}, {"roles": {"a": [None, Plan.FREE]}}, {"admin": Plan.FREE}])
def test_use_enum_values_takes_no_member_of_another_enum(fields):
    for value in (Member.model_construct(**fields), fields):
        assert_rejected(Member, value, "Plan.FREE, which would become Role.ADMIN")


def test_use_enum_values_stores_the_value_of_its_own_member():
    _, row = kept(keeper(Datastore, Member, Member.model_construct(role=Role.ADMIN, number=Plan.FREE)))
    assert (type(row.role), row) == (int, Member(role=Role.ADMIN, number=1))


@pytest.mark.parametrize(
    ("annotation", "value", "place"),
    [
        (Role | None, Tier.GOLD, ""),
        (dict[str, set[Role]], {"a": {Tier.GOLD}}, r" at `.*\['a'\]\[…\]`"),
        (dict[Role, int], {Tier.GOLD: 1}, ""),
        (list[Member], [Member.model_construct(role=Tier.GOLD)], r" at `.*\[0\].role`"),
    ],
)
def test_an_error_names_the_members_of_enums(annotation, value, place):
    assert_rejected(annotation, value, f"Tier.GOLD{place}.* is not a value of its type; use one of Role.ADMIN")


def test_an_error_names_a_member_only_from_format_10():
    for cls, new, old in [
        (keeper(Replicated, Role, Tier.GOLD), "Tier.GOLD is not", "Invalid enum value 99"),
        (keeper(Replicated, int, 0, key=(Tier.GOLD, Role)), "Tier.GOLD is not", "99 is not"),
    ]:
        with pytest.raises(TypeError, match=new):
            kept(cls, format=10)
        with pytest.raises(TypeError, match=old):
            kept(cls, format=9)


class Grant(BaseModel):
    role: Role = Role.ADMIN
    scope: tuple[int, Literal[Role.ADMIN]] = (0, Role.ADMIN)
    member: Member = Member()


@pytest.mark.parametrize(
    ("field", "value_with"),
    [("role", lambda one: one), ("member.role", lambda one: one), ("scope", lambda one: (0, one))],
)
def test_a_lookup_takes_no_member_of_another_enum(field, value_with):
    class Desk(Datastore):
        grants: Annotated[Table[int, Grant], Index(field)]

    desk = Desk()
    desk.grants[0] = Grant()
    index = desk.grants.by(field)
    for same in (Role.ADMIN, 1, enum.Enum("RoleV1", {"ADMIN": 1}).ADMIN):
        assert index.count(prefix=(value_with(same),)) == 1

    other = value_with(Plan.FREE)
    for arguments in ({"prefix": (other,)}, {"start": (other,)}, {"after": (other, 0)}):
        with pytest.raises(TypeError, match=f"for {field} in .*Plan.FREE, which would become Role.ADMIN"):
            index.scan(**arguments)


def test_a_key_of_another_enum_is_rejected_from_format_10():
    cls = keeper(Replicated, int, 0, key=(("a", Plan.FREE), tuple[str, Role]))
    with pytest.raises(TypeError, match=r"invalid key for Keeper\.rows: Plan\.FREE"):
        kept(cls, format=10)
    assert kept(cls, format=9) == (("a", Role.ADMIN), 0)


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Role, enum.Enum("RoleV1", {"ADMIN": 1}).ADMIN, Role.ADMIN),
        (Role, enum.Enum("Role", {"OWNER": 1}).OWNER, Role.ADMIN),
        (Position, NamedTuple("PositionV1", [("latitude", float), ("longitude", float)])(1, 2), Position(1, 2)),
        (Position, (1.0, 2.0), Position(1, 2)),
    ],
)
def test_a_value_of_another_version_is_converted(annotation, value, expected):
    _, row = kept(keeper(Datastore, annotation, value))
    assert (type(row), row) == (annotation, expected)


@dataclass
class Order:
    count: Annotated[int, Meta(ge=1)]
    details: Any = None


class User(BaseModel):
    name: str
    joined: datetime = datetime(2027, 1, 2, tzinfo=UTC)
    password: str = Field("secret", exclude=True)


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (dict, {"id": UUID(int=7)}, r"UUID at `.*\['id'\]`.*str\(value\)"),
        (dict, {UUID(int=7): 1}, r"must be strings.*str\(\)"),
        (list[Order], [Order(1, [Decimal(1)])], r"Decimal at `.*\[0\].details\[0\]`"),
        (Order | None, {"count": 1, "details": (1, 2)}, r"tuple.*list\(value\)"),
        (Any, MEETING, r"datetime.*isoformat"),
        (Any, User(name="ann"), r"User.*model_dump"),
    ],
)
def test_any_rejects_what_would_not_come_back_equal_and_says_what_to_write(annotation, value, problem):
    cls = keeper(Datastore, annotation, value)
    with pytest.raises(InvalidArgument, match=problem):
        Pair(cls).call(cls.take, value)
    with pytest.raises(ApplyError, match=problem):
        kept(cls)


def test_json_in_a_deterministic_row_is_converted_only_before_format_10():
    cls = keeper(Replicated, Json, {"tags": ("a",)})
    assert kept(cls, format=9) == ("a", {"tags": ["a"]})
    with pytest.raises(TypeError, match="Json cannot hold tuple"):
        kept(cls, format=10)


def test_a_row_that_already_breaks_a_constraint_is_checked_too():
    class Shop(Datastore):
        orders: Table[str, Order]

        @command
        def note(self) -> None:
            self.orders["a"].details = UUID(int=7)

    pair = Pair(Shop)
    for machine in (pair.leader, pair.follower):
        machine.state.orders._data.put(b"a", msgpack.encode({"count": 0, "details": Raw(b"\xc0")}))
    with pytest.raises(ApplyError):
        pair.call(Shop.note)


def test_a_result_is_converted_even_from_a_model():
    cls = keeper(Datastore, tuple[User, datetime, Any], (User(name="a"), MEETING, [User(name="b"), MEETING, (1, 2)]))
    user, meeting, converted = Pair(cls).call(cls.give)

    assert (user, meeting.tzinfo) == (User(name="a"), PARIS)
    assert converted == [{"name": "b", "joined": "2027-01-02T00:00:00Z"}, "2027-03-24T09:00:00+01:00", [1, 2]]


def test_a_result_never_reveals_a_secret_as_any():
    cls = keeper(Datastore, Any, {"key": SecretStr("hidden")})
    with pytest.raises(ApplyError) as caught:
        Pair(cls).call(cls.give)
    assert "hidden" not in str(caught.value)


def test_a_frozendict_keeps_its_zones_from_format_10():
    cls = keeper(Replicated, dict[str, datetime], frozendict(opens=MEETING))
    assert kept(cls, format=9)[1]["opens"].tzinfo is UTC
    assert kept(cls, format=10)[1]["opens"].tzinfo is PARIS


async def test_only_an_upgrade_of_format_9_keeps_the_old_rules():
    async def upgraded(format):
        machine = new_machine(zoned_node.Shop())
        first = new_machine(zoned_node.ShopV1()).bootstrap.entry
        machine.apply(first, placed(1, False, format)(1, 1, 100.0))
        await machine.upgrade(2, 2, format)
        return machine.state

    shop = await upgraded(9)
    account = shop.accounts[zoned_node.Role.ADMIN]
    assert account.details == {"id": str(UUID(int=7)), "tags": ["a", "b"]}
    assert (account.hours["opens"].tzinfo, account.joined.fold, shop.opened.fold) == (UTC, 0, 0)

    with pytest.raises(TypeError, match=r"Plan\.FREE"):
        await upgraded(10)


def test_a_value_that_contains_itself_is_rejected():
    cycle = []
    cycle.append(cycle)
    cls = keeper(Datastore, tuple[datetime, Any], (MEETING, cycle))

    with pytest.raises(InvalidArgument, match="contains itself"):
        Pair(cls).call(cls.take, (MEETING, cycle))
    with pytest.raises(ApplyError, match="contains itself"):
        kept(cls)
