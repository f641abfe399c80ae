"""The library's queries for the stored values of any class, without a cluster."""

from dataclasses import dataclass
from datetime import datetime
from typing import Annotated
from zoneinfo import ZoneInfo

import pytest
from msgspec import msgpack

from raftify_ffi import Datastore, Index, Refused, Replicated, Since, Table, Timed, Unique, command, kit
from raftify_ffi._values.codec.zones import decode_with_zones
from raftify_ffi._values.types.stored_types import type_text
from support.replicated.admin import admin_of, by_hand, encoded, key
from support.replicated.datastores import Pair


@dataclass
class Ticket:
    title: str
    owner: str | None = None
    rank: int = 0


def ticket(number):
    return Ticket(f"t{number}", [None, "ann", "bob"][number % 3], number % 2)


class Desk(Datastore, Timed):
    tickets: Annotated[Table[int, Ticket], Unique("title"), Index("owner", "rank")]
    motto: str = "serve"

    def __init__(self):
        self.tickets = {number: ticket(number) for number in range(10)}


class Shelf(Replicated):
    books: Table[str, int]

    def __init__(self):
        self.books = {"x": 1}


class Office(Timed):
    tickets: Table[int, Ticket]
    opened: datetime
    numbers: list[list[int]]
    shelf: Shelf
    shelves: dict[str, Shelf]
    shared: kit.SharedState

    def __init__(self):
        super().__init__()
        self.tickets = {number: ticket(number) for number in range(10)}
        self.opened, self.numbers = datetime(2030, 1, 1), []
        self.shelf, self.shelves, self.shared = Shelf(), {"a": Shelf(), "b": Shelf()}, kit.SharedState()

    @command
    def grow(self) -> None:
        self.opened = self.opened.replace(tzinfo=ZoneInfo("Asia/Seoul"))
        self.numbers = [list(range(200_000))]

    def on_alarm(self, name: str) -> None:
        pass


class AtomicOffice(Replicated, atomic=True):
    tickets: Table[int, Ticket]

    def __init__(self):
        self.tickets = {number: ticket(number) for number in range(10)}


async def all_pages(scan, *arguments, **named):
    numbers, cursor = [], None
    while True:
        page = await scan("tickets", *arguments, limit=2, cursor=cursor, **named)
        assert len(page.rows) <= 2 and (page.rows or cursor is None)
        numbers += [int(msgpack.decode(row)["title"][1:]) for _, row in page.rows]
        if (cursor := page.cursor) is None:
            return numbers


async def refusal_of(call):
    with pytest.raises(Refused) as raised:
        await call
    return raised.value.code, str(raised.value)


@pytest.mark.parametrize(("cls", "kind"), [(Desk, "datastore"), (Office, "deterministic"), (AtomicOffice, "atomic")])
async def test_every_class_has_its_rows_read_by_key_and_range(cls, kind):
    pair = Pair(cls)
    admin = admin_of(pair)
    listing = await admin.listing()
    (table,) = [field for field in listing.fields if field.name == "tickets"]
    assert (listing.class_name, listing.kind) == (cls.__name__, kind)
    assert (table.is_table, table.rows, table.size) == (True, 10, pair.state.tickets.size)

    assert msgpack.decode(await admin.get("tickets", key(4)), type=Ticket) == ticket(4)
    assert await admin.get("tickets", key(10)) is None
    assert await all_pages(admin.scan) == list(range(10))
    assert await all_pages(admin.scan, key(3), key(8), reverse=True) == [7, 6, 5, 4, 3]
    assert await all_pages(admin.scan, key(8), key(3)) == []
    code, text = await refusal_of(admin.get("ticket", key(1)))
    assert code == "raftify.no_table" and "tickets" in text


async def test_a_datastore_lists_its_types_indexes_and_fields():
    admin = admin_of(Pair(Desk))
    motto, tickets = (await admin.listing()).fields
    assert type_text(tickets.type) == "Table[int, {owner: None | str, rank: int, title: str}]"
    indexes = [(index.fields, list(map(type_text, index.types)), index.is_unique) for index in tickets.indexes]
    assert indexes == [(["title"], ["str"], True), (["owner", "rank"], ["None | str", "int"], False)]
    assert (motto.name, motto.is_table, await admin.get_field("motto")) == ("motto", False, encoded("serve"))
    assert (await refusal_of(admin.get_field("tickets")))[0] == "raftify.no_table"


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize(
    "bounds",
    [{}, {"prefix": (None,)}, {"prefix": ("ann", 1)}, {"start": ("ann", 1), "stop": ("bob", 1)}, {"stop": ("bob",)}],
)
async def test_a_scan_by_index_has_the_rows_that_a_query_gets(bounds, reverse):
    pair = Pair(Desk)
    expected = list(pair.state.tickets.by("owner", "rank").scan_keys(reverse=reverse, **bounds))
    named = {name: list(map(encoded, values)) for name, values in bounds.items()}
    assert await all_pages(admin_of(pair).scan_index, ["owner", "rank"], reverse=reverse, **named) == expected != []


async def test_a_wrong_index_or_bound_is_refused():
    admin = admin_of(Pair(Desk))
    code, text = await refusal_of(admin.scan_index("tickets", ["owner"]))
    assert code == "raftify.no_index" and '"owner", "rank"' in text
    for prefix, reason in [([encoded(1)], "title must be str"), ([b""], "MessagePack"), ([b"\xa0"] * 2, "2 values")]:
        code, text = await refusal_of(admin.scan_index("tickets", ["title"], prefix=prefix))
        assert code == "raftify.wrong_call" and reason in text


async def test_a_page_is_limited_in_rows_and_bytes():
    class Blobs(Datastore):
        small: Table[int, int]
        large: Table[int, bytes]

        def __init__(self):
            self.small = dict.fromkeys(range(1001), 0)
            self.large = dict.fromkeys(range(3), bytes(300_000))

    admin = admin_of(Pair(Blobs))
    pages = [await admin.scan(table, limit=10**6) for table in ("small", "large")]
    assert [(len(page.rows), page.cursor) for page in pages] == [(1000, key(999)), (1, key(0))]


async def test_parts_are_listed_without_the_librarys_own():
    pair = Pair(Office)
    admin = admin_of(pair)
    fields = [(field.name, field.rows, field.is_readable) for field in (await admin.listing()).fields]
    assert fields == [
        ("numbers", 0, True),
        ("opened", 0, True),
        ("shelf.books", 1, True),
        ("shelves.books", 2, False),
        ("tickets", 10, True),
    ]
    assert (await admin.scan("shelf.books")).rows == [(b"x", encoded(1))]
    assert (await refusal_of(admin.scan("shelves.books")))[0] == "raftify.unsupported"

    for name in pair.leader.interface.fields.keys() - {name for name, _, _ in fields}:
        assert (await refusal_of(admin.scan(name)))[0] == (await refusal_of(admin.get_field(name)))[0]
    assert (await admin_of(Pair(kit.SharedState)).listing()).fields == []


async def test_a_field_keeps_its_zone_and_a_large_one_is_refused():
    pair = Pair(Office)
    admin = admin_of(pair)
    assert await admin.get_field("numbers") == encoded([])
    pair.apply(pair.encode(Office.grow))
    assert decode_with_zones(await admin.get_field("opened")).tzinfo == ZoneInfo("Asia/Seoul")
    assert (await refusal_of(admin.get_field("numbers")))[0] == "raftify.too_large"


async def test_an_older_row_has_the_default_of_an_added_field():
    @dataclass
    class Note:
        text: str
        stars: Annotated[int, Since(2)] = 3

    class Notes(Replicated, version=2):
        notes: Table[int, Note]

        def __init__(self):
            self.notes = {}

        @command
        def add(self) -> None:
            self.notes[1] = Note("a")

    class FirstNotes(Replicated, name="Notes"):
        notes: Table[int, dataclass(type("Note", (), {"__annotations__": {"text": str}}))]

        def __init__(self):
            self.notes = {}

        @command
        def add(self) -> None:
            self.notes[1] = {"text": "a"}

    pair = Pair(FirstNotes)
    pair.apply(pair.encode(FirstNotes.add))
    await pair.restart(Notes)
    assert await admin_of(pair).get("notes", key(1)) == encoded({"text": "a"})
    await pair.upgrade(2)
    assert await admin_of(pair).get("notes", key(1)) == encoded({"text": "a", "stars": 3})


async def test_a_class_that_is_not_yet_a_datastore_refuses_writes_before_the_log():
    class Converted(Datastore, name="AtomicOffice", version=2, before=AtomicOffice):
        tickets: Table[int, Ticket]

        def upgrade(self, old: AtomicOffice) -> None:
            self.tickets = old.tickets

    pair = Pair(AtomicOffice)
    await pair.restart(Converted)
    admin = admin_of(pair)
    assert (await refusal_of(admin.delete("tickets", key(1))))[0] == "raftify.not_a_datastore"
    (verdict,) = pair.prepare(by_hand(call="delete", table="tickets", key=key(1)))
    assert verdict.code == "raftify.not_a_datastore"

    await pair.upgrade(2)
    await admin.delete("tickets", key(1))
    assert 1 not in pair.state.tickets
