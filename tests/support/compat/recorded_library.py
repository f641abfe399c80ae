"""The replicated class whose data is in `data/released/5ebaf16.tar.xz`.

Its names, fields and command bodies are part of the recording. Do not change them.
"""

import enum
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, TypedDict, get_type_hints
from uuid import UUID

import msgspec

from raftify_ffi import Refused, Replicated, Timed, command, query


def stored_fields(cls: type) -> list[str]:
    """Returns the public fields, except the alarms, which count down while the cluster has a leader."""
    return [name for name in get_type_hints(cls) if not name.startswith("_") and name != "alarms"]


class Kind(enum.Enum):
    BOOK = "book"
    FILM = "film"


class Floor(enum.IntEnum):
    GROUND = 0
    FIRST = 1


class Shelf(NamedTuple):
    floor: Floor
    row: int


class Extra(TypedDict, total=False):
    note: str
    pages: int


class Loan(msgspec.Struct, tag=True):
    who: str
    until: date


class Lost(msgspec.Struct, tag=True, frozen=True):
    fee: Decimal


@dataclass
class Item:
    title: str
    kind: Kind
    price: Decimal
    shelf: Shelf
    tags: set[str] = field(default_factory=set)
    extra: Extra | None = None
    state: Loan | Lost | None = None


class Tally(Replicated):
    hits: list[int]

    def __init__(self) -> None:
        self.hits = []

    @command
    def hit(self) -> int:
        self.hits.append(self.raft.index)
        return len(self.hits)


class Holds(Timed):
    names: list[str]

    def __init__(self) -> None:
        super().__init__()
        self.names = []

    @command
    def hold(self, name: str, seconds: float) -> None:
        self.names.append(name)
        self.alarms.set(name, seconds)

    def on_alarm(self, name: str) -> None:
        self.names.remove(name)


Plain = tuple[
    bool,
    int,
    float,
    str,
    bytes,
    None,
    datetime,
    datetime,
    date,
    time,
    timedelta,
    Decimal,
    UUID,
    Literal["a", "b"],
    frozenset[int],
    tuple[int, ...],
]


class LibraryV1(Replicated, name="Library"):
    limit: Annotated[int, msgspec.Meta(ge=1)]
    items: dict[UUID, Item]
    by_shelf: dict[Shelf, list[str]]
    samples: list[Plain]
    drawn: list[tuple[float, int, str, bytes, list[int], list[int], float, int]]
    fines: dict[str, int]
    huge: int
    desk: Tally
    doors: dict[str, Tally]
    holds: Holds

    def __init__(self, limit: int = 1) -> None:
        self.limit, self.items, self.by_shelf, self.samples, self.drawn, self.fines, self.huge = (
            limit,
            {},
            {},
            [],
            [],
            {},
            3,
        )
        self.desk, self.doors, self.holds = Tally(), {}, Holds()

    @command
    def add(self, item: Item) -> UUID:
        number = self.raft.random.uuid4()
        self.items[number] = item
        self.by_shelf.setdefault(item.shelf, []).append(item.title)
        return number

    @command
    def sample(self, values: Plain) -> None:
        r, row = self.raft.random, list(range(9))
        r.shuffle(row)
        self.samples.append(values)
        self.huge **= 5
        self.drawn.append(
            (
                r.random(),
                r.randint(-5, 10**12) + r.randrange(7),
                r.choice("abcdefgh"),
                r.randbytes(5),
                r.sample(range(99), 3),
                row,
                self.raft.now,
                self.raft.index,
            )
        )

    @command(name="fine")
    def charge(self, who: str, cents: int = 50) -> int:
        if cents < 0:
            raise Refused("no credit", code="credit", data={"cents": cents})
        self.fines[who] = self.fines.get(who, 0) + cents
        return self.fines[who]


class Library(LibraryV1, version=2, before=LibraryV1):
    fines: dict[str, Decimal]
    changed: tuple[int, float, UUID]

    def __init__(self) -> None:
        super().__init__()
        self.changed = (0, 0.0, UUID(int=0))

    def upgrade(self, old: LibraryV1) -> None:
        for name in stored_fields(LibraryV1):
            setattr(self, name, getattr(old, name))
        self.fines = {who: Decimal(cents) / 100 for who, cents in old.fines.items()}
        self.changed = (self.raft.index, self.raft.now, self.raft.random.uuid4())

    @command(name="fine")
    def charge(self, who: str, amount: Decimal) -> Decimal:
        self.fines[who] = self.fines.get(who, Decimal(0)) + amount
        return self.fines[who]

    @query
    def owed(self) -> Decimal:
        return sum(self.fines.values(), Decimal(0))
