"""From library format 9 on, snapshots restore a model that holds a default outside its type, or lacks its type arguments."""

import enum
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, ConfigDict, Field, create_model

from raftify_ffi import Replicated, Since, command
from raftify_ffi._classes.snapshot import chunks
from support.replicated.replica import Replica

T = TypeVar("T")


class Status(str, enum.Enum):
    OPEN = "open"
    CLOSED = "closed"


class Address(BaseModel):
    city: str


class Ticket(BaseModel):
    status: Status = "open"
    notes: list[str] = []
    due: datetime | None = None
    price: float = 0


class Page(BaseModel, Generic[T]):
    items: list[T]
    tags: set[str] = []


@dataclass
class Folder:
    ticket: Ticket

    def __post_init__(self):
        self.is_open = type(self.ticket.status) is str


def desk(annotation, make):
    class Desk(Replicated):
        values: dict[int, annotation]

        def __init__(self):
            self.values = {}

        @command
        def put(self) -> None:
            self.values[len(self.values)] = make()

    return Desk


def filled(annotation, make, format=9):
    cls = desk(annotation, make)
    replica = Replica(cls, format=format)
    replica.call(cls.put)
    return replica


async def digest(replica):
    return [part.hash for part in (await replica.machine.digest(b"")).parts]


@pytest.mark.parametrize(
    ("annotation", "default"),
    [
        (Status, "open"),
        (str, Status.OPEN),
        (list[Status], ["open"]),
        (Literal["a"], ""),
        (Decimal, 0.0),
        (Decimal, "1.50"),
        (float, Decimal("0.5")),
        (int, False),
        (date, "2027-01-01"),
        (UUID, ""),
        (set[str], []),
        (set[str], Field(default_factory=list)),
        (list[str], ()),
        (Address, {}),
        (Address | None, {"city": "Bonn"}),
    ],
)
async def test_a_default_outside_its_type_is_restored_exactly(annotation, default):
    model = create_model("Model", field=(annotation, default))
    replica = filled(model, model)
    before = await digest(replica)

    await replica.restart()

    restored = replica.state.values[0]
    assert (repr(restored), restored.model_fields_set) == (repr(model()), set())
    assert await digest(replica) == before
    with pytest.raises(TypeError, match=r"Desk\.values holds"):
        await filled(model, model, format=8).snapshot()


BERLIN = datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))
VALUES = [
    (list[Ticket], lambda: [Ticket(), Ticket(status="open"), Ticket.model_construct(status="open")]),
    (Ticket, lambda: Ticket(notes=["__defaults__"] * 20, due=BERLIN)),
    (Folder, lambda: Folder(Ticket(notes=["a"] * 20))),
    (list[Page[str]], lambda: [Page(items=["a"] * 20), Page[str](items=["b"], tags={"c"})]),
    (Page[Page[int]] | None, lambda: Page(items=[Page(items=[10**30] * 20)])),
    (Page[Ticket], lambda: Page(items=[Ticket()])),
]


@pytest.mark.parametrize("batch", [4, 4096])
@pytest.mark.parametrize(("annotation", "make"), VALUES)
async def test_nested_and_large_models_are_restored_exactly(annotation, make, batch, monkeypatch):
    monkeypatch.setattr(chunks, "BATCH_OBJECTS", batch)
    monkeypatch.setattr(chunks, "_SLOW_BATCH_OBJECTS", batch)
    monkeypatch.setattr(chunks, "MAX_CHUNK_BYTES", 16 * batch)
    replica = filled(annotation, make)
    before = await digest(replica)

    await replica.restart()

    assert repr(replica.state.values[0]) == repr(make())
    assert await digest(replica) == before


async def test_restored_defaults_are_not_shared():
    replica = filled(list[Page[str]], lambda: [Page(items=[]), Page(items=[])])
    await replica.restart()

    first, second = replica.state.values[0]
    first.tags.append("a")
    assert second.tags == Page(items=[]).tags == []


async def test_a_model_with_other_type_arguments_is_restored_without_them():
    replica = filled(Page[str], lambda: Page[Any](items=["a"]))
    await replica.restart()
    assert repr(replica.state.values[0]) == "Page(items=['a'], tags=[])"


class Subpage(Page[str]):
    pass


@pytest.mark.parametrize(
    ("annotation", "make"),
    [
        (Ticket, lambda: Ticket.model_construct(status="closed")),
        (Ticket, lambda: Ticket.model_construct(notes=[1])),
        (Page[str], lambda: Page(items=[1])),
        (Page[Address], lambda: Page(items=[{"city": "Bonn"}])),
        (Page[str], lambda: Subpage(items=[])),
        (Address, lambda: Page(items=[])),
    ],
)
async def test_any_other_value_outside_its_type_still_fails_the_snapshot(annotation, make):
    with pytest.raises(TypeError, match=r"Desk\.values holds"):
        await filled(annotation, make).snapshot()


@pytest.mark.parametrize(
    ("annotation", "old", "new", "expected"),
    [
        (Status, "open", Status.OPEN, Status.OPEN),
        (Status, "open", "closed", Status.OPEN),
        (Status, "open", ..., Status.OPEN),
        (Address, {}, Address(city="Bonn"), Address(city="Bonn")),
        (Address, {}, ..., {}),
    ],
)
async def test_a_snapshot_opens_after_the_default_has_changed(annotation, old, new, expected):
    before, after = (create_model("Model", field=(annotation, default)) for default in (old, new))
    replica = filled(before, before)

    await replica.restart(desk(after, after))

    assert repr(replica.state.values[0].field) == repr(expected)


class Settings(BaseModel):
    model_config = ConfigDict(frozen=True)
    status: Status = "open"


class Shop(Replicated, atomic=True):
    settings: Settings | None = None

    @command
    def reset(self) -> None:
        self.settings = Settings()


async def test_an_atomic_command_can_assign_such_a_model_from_format_9_on():
    replica = Replica(Shop, format=8)
    with pytest.raises(TypeError, match="was undone"):
        replica.call(Shop.reset)

    replica.format = 9
    replica.call(Shop.reset)
    await replica.restart()
    assert repr(replica.state.settings) == "Settings(status='open')"


def test_an_initial_state_converts_such_models():
    class Book(Replicated):
        page: Page[str]

        def __init__(self):
            self.page = Page(items=["a"])

    replica = Replica(Book, format=9)
    assert repr(replica.state.page) == "Page[str](items=['a'], tags=set())"


class OldSheet(BaseModel, Generic[T]):
    items: list[T]


class Sheet(BaseModel, Generic[T]):
    items: list[T]
    status: Annotated[Status, Since(2)] = "open"
    title: Annotated[str, Since(2)] = ""


async def test_the_fields_that_a_version_adds_to_a_generic_model_are_inactive_until_then():
    old = desk(OldSheet[int], lambda: OldSheet(items=[1]))

    class Desk(desk(Sheet[int], lambda: Sheet(items=[1], title="early")), name="Desk", version=2):
        pass

    with_old_code, running, restarted = replicas = [Replica(old, format=9) for _ in range(3)]
    await running.restart(Desk)
    await restarted.restart(Desk)
    for replica in replicas:
        replica.call(type(replica.state).put)
    await restarted.restart()
    assert await digest(with_old_code) == await digest(running) == await digest(restarted)

    with_old_code.machine.restore(await running.snapshot())
    await with_old_code.restart(Desk)
    for replica in replicas:
        await replica.upgrade(2)
    assert {repr(one.state.values[0]) for one in replicas} == {
        "Sheet(items=[1], status=<Status.OPEN: 'open'>, title='')"
    }


async def test_a_migration_converts_a_model_without_type_arguments_in_a_union():
    old = desk(OldSheet[int] | None, lambda: OldSheet(items=[1]))

    class Desk(desk(OldSheet[float] | None, None), name="Desk", version=2, before=old):
        pass

    replica = Replica(old, format=9)
    replica.call(old.put)
    await replica.restart(Desk)
    await replica.upgrade(2)
    assert repr(replica.state.values[0]) == "OldSheet[float](items=[1.0])"


async def test_a_migration_fails_if_the_new_model_cannot_hold_an_old_default():
    before, after = (create_model("Model", price=(Decimal, default)) for default in (0.0, Decimal(0)))
    old = desk(before, before)

    class Desk(desk(after, after), name="Desk", version=2, before=old):
        pass

    replica = Replica(old, format=9)
    replica.call(old.put)
    await replica.restart(Desk)
    with pytest.raises(TypeError, match=r"version 1 of Desk stays active: .* in Model\.price"):
        await replica.upgrade(2)
