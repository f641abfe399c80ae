"""The types of a table's keys, and how they behave across releases. `test_table_ranges.py` tests their order."""

import copy
import enum
import pickle
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Annotated, Any, ClassVar, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from msgspec import Meta

from raftify_ffi import ApplyError, Datastore, Refused, Replicated, Since, Table, command, query
from raftify_ffi._classes.snapshot.framing import head_of
from raftify_ffi._datastore.state.schema import own_schema
from raftify_ffi._formats import NEWEST_FORMAT, SHORT_BOUND_FORMAT
from raftify_ffi._tables import byte_table
from raftify_ffi._tables.keys import key_codec, key_codec_for_text
from raftify_ffi._values.types.stored_types import type_text
from support.replicated.datastores import Pair
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica

UTC = UTC
NOON = datetime(2030, 6, 1, 12, tzinfo=UTC)
EAST, WEST = timezone(timedelta(hours=2)), timezone(timedelta(hours=-2))


class State(enum.Enum):
    OPEN = "open"
    CLOSED = "closed"


class WiderState(enum.Enum):
    ARCHIVED = "archived"
    OPEN = "open"
    CLOSED = "closed"


class Color(str, enum.Enum):
    RED = "red"

    @classmethod
    def _missing_(cls, value: object) -> Color:
        return cls.RED


class Rank(enum.IntEnum):
    LOW = 1
    LOWEST = 1


class Access(enum.IntFlag):
    READ = 1


def class_with(annotation: Any, initial: Any = None, base: Any = Replicated, **keywords: Any) -> Any:
    class Store(base, **keywords):
        rows: annotation

        def __init__(self) -> None:
            self.rows = dict(initial or {})

    return Store


def table_of(key_type: Any) -> Any:
    return class_with(Table[key_type, int])().rows


# ---- types -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key_type", "key", "encoded"),
    [
        (str, "é\0", "c3a900"),
        (bytes, b"\0\xff", "00ff"),
        (int, -256, "7dfeff"),
        (tuple[str, int], ("a\0", 256), "61000200018201000200 01"),
        (bool, False, "01"),
        (bool, True, "02"),
        (UUID, UUID(int=258), "00" * 14 + "0102"),
        (date, date(1, 1, 2), "000002"),
        (datetime, datetime(1, 1, 1, 2, 0, 0, 5, EAST), "4000000000000005"),
        (State, State.OPEN, "036f70656e"),
        (WiderState, WiderState.OPEN, "036f70656e"),
        (Literal["open", 1], "open", "036f70656e"),
        (Rank, Rank.LOW, "028101"),
        (Rank | State, Rank.LOW, "028101"),
        (Literal[True, "open"], True, "0102"),
    ],
)
def test_a_key_has_the_documented_bytes(key_type: Any, key: Any, encoded: str) -> None:
    codec = key_codec(key_type)
    assert codec.encode(key) == bytes.fromhex(encoded)
    decoded = codec.decode(bytes.fromhex(encoded))
    assert (decoded, type(decoded)) == (key, type(key))


@pytest.mark.parametrize(
    ("key_type", "message"),
    [
        (time, "must be str, bytes, int, bool, UUID"),
        (int | str, "must be str, bytes, int, bool, UUID"),
        (State | None, "must be str, bytes, int, bool, UUID"),
        (Annotated[datetime, Meta(tz=False)], "without constraints"),
        (tuple[str, Access], "cannot be a Flag, such as Access; use its value"),
        (Literal["a", None], "must have str or int values, not None"),
    ],
)
def test_an_unsupported_key_is_rejected_when_its_class_is_defined(key_type: Any, message: str) -> None:
    with pytest.raises(TypeError, match=f"Store.rows: .*{message}"):
        table_of(key_type)


class NoOffset(tzinfo):
    def utcoffset(self, _: datetime | None) -> None:
        return None


@pytest.mark.parametrize(
    ("key_type", "key", "message"),
    [
        (datetime, NOON.replace(tzinfo=None), "expected a datetime with a time zone"),
        (datetime, NOON.replace(tzinfo=NoOffset()), "expected a datetime with a time zone"),
        (datetime, NOON.date(), "expected datetime, got date"),
        (date, NOON, "expected date, got datetime"),
        (tuple[str, date], ("a", NOON), "expected date, got datetime"),
        (UUID, str(UUID(int=1)), "expected UUID, got str"),
        (bool, 1, "expected bool, got int"),
        (State, 1.0, "expected an enum member or a Literal value, got float"),
    ],
)
def test_a_key_of_another_type_raises_wherever_it_is_used(key_type: Any, key: Any, message: str) -> None:
    table = table_of(key_type)
    for use in (table.get, table.scan, table.count, table.setdefault, lambda key: table.scan_keys(after=key)):
        with pytest.raises(TypeError, match=f"invalid key for Store.rows: {message}"):
            use(key)


@pytest.mark.parametrize(("key_type", "key"), [(State, "op"), (UUID, UUID(int=1)), (datetime, NOON)])
def test_only_some_keys_have_prefixes(key_type: Any, key: Any) -> None:
    with pytest.raises(TypeError, match=r"invalid prefix for Store\.rows: .*use start and stop"):
        table_of(key_type).scan(prefix=key)


@pytest.mark.parametrize("key_type", [datetime, Annotated[datetime, Meta(tz=True)]])
def test_a_datetime_is_one_key_in_every_zone_and_returns_in_utc(key_type: Any) -> None:
    table = table_of(key_type)
    table[NOON.astimezone(ZoneInfo("Asia/Tokyo"))] = 1
    table[NOON.astimezone(WEST)] += 1
    assert [(key, key.tzinfo, value) for key, value in table.items()] == [(NOON, UTC, 2)]


def test_a_datetime_that_utc_cannot_express_is_a_bound_but_no_key() -> None:
    table = table_of(tuple[datetime])
    ends = [(datetime.min.replace(tzinfo=UTC),), (datetime.max.replace(tzinfo=UTC),)]
    table.update(dict.fromkeys(ends, 1))
    below, above = (datetime.min.replace(tzinfo=EAST),), (datetime.max.replace(tzinfo=WEST),)

    for key in (below, above):
        with pytest.raises(ValueError, match=r"invalid key for Store\.rows: .* is outside the years 1 to 9999 in UTC"):
            table[key] = 1
        assert key not in table
    assert list(table.scan_keys(below, above)) == ends


def test_an_enum_is_matched_by_value_and_returns_as_its_member() -> None:
    table = table_of(tuple[State, Color, Rank])
    table["open", "red", 1] = 1
    table[WiderState.OPEN, Color.RED, Rank.LOWEST] += 1
    assert repr(list(table.items())) == repr([((State.OPEN, Color.RED, Rank.LOW), 2)])


@pytest.mark.parametrize(
    ("key_type", "key"), [(Color, "blue"), (State, WiderState.ARCHIVED), (Literal[1], True), (Literal[1], "1")]
)
def test_a_value_outside_the_type_is_absent_and_cannot_be_stored(key_type: Any, key: Any) -> None:
    table = table_of(key_type)
    with pytest.raises(TypeError, match=r"invalid key for Store\.rows: .* is not a value of its type"):
        table[key] = 1
    assert (key in table, table.get(key), len(table)) == (False, None, 0)


@pytest.mark.parametrize(
    ("key_type", "key"),
    [(State, "opne"), (tuple[int, Literal["a"]], (1, "b")), (datetime, datetime.min.replace(tzinfo=EAST))],
)
def test_a_datastore_on_a_node_rejects_a_key_that_no_scan_could_return(key_type: Any, key: Any) -> None:
    class Store(Datastore):
        rows: Table[key_type, int]

        @command
        def put(self) -> None:
            self.rows[key] = 1

    pair = Pair(Store)
    with pytest.raises(ApplyError, match=r"invalid key for Store\.rows"):
        pair.call(Store.put)
    assert list(pair.state.rows) == []


# ---- snapshots, digests and tools ------------------------------------------------------------------------------------

Key = tuple[UUID, datetime, date, bool, State, Literal["a | b", 7]]
KEY = (UUID(int=1), NOON, NOON.date(), True, State.OPEN, "a | b")
PLAIN_KEY = (*KEY[:4], "open", "a | b")


class Events(Replicated):
    rows: Table[Key, int]

    def __init__(self) -> None:
        self.rows = {KEY: 1}

    @command
    def everything(self) -> dict[Key, int]:
        return self.rows


async def test_keys_survive_snapshots_and_copies_and_name_a_row_that_differs() -> None:
    first, second = Replica(Events), Replica(Events)
    await second.restart()
    assert second.call(Events.everything) == {KEY: 1}
    assert copy.deepcopy(Events()).rows == pickle.loads(pickle.dumps(Events())).rows == {KEY: 1}
    assert not await differences(first.machine.digest, second.machine.digest)

    second.state.rows[KEY] = 2
    assert await differences(first.machine.digest, second.machine.digest) == [f"Events.rows[{KEY!r}]"]


async def test_a_datastore_names_a_row_that_differs_without_its_class() -> None:
    pair = Pair(class_with(Table[Key, int], {KEY: 1}, Datastore))
    ((encoded, _),) = pair.state.rows.entries()
    pair.state.rows._data.put(encoded, b"\2")
    assert await differences(pair.leader.digest, pair.follower.digest) == [f"Store.rows[{PLAIN_KEY!r}]"]


async def test_a_type_text_or_a_schema_is_enough_to_encode_and_decode_keys() -> None:
    replica = Replica(Events)
    ((encoded, _),) = replica.state.rows.entries()
    in_snapshot = head_of(await replica.snapshot())["fields"]["rows"].removeprefix("Table[").removesuffix(", int]")
    (field,) = own_schema(class_with(Table[Key, int], base=Datastore)).schema.fields

    for text in (in_snapshot, type_text(field.type[0].items[0])):
        codec = key_codec_for_text(text)
        assert (codec.decode(encoded), codec.encode(PLAIN_KEY)) == (PLAIN_KEY, encoded)


# ---- ranges ----------------------------------------------------------------------------------------------------------


@dataclass
class Counted:
    decoded: ClassVar[int] = 0

    def __post_init__(self) -> None:
        Counted.decoded += 1


def test_counting_and_listing_keys_decode_no_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    table = class_with(Table[int, Counted], dict.fromkeys(range(5000), Counted()))().rows
    monkeypatch.setattr(Counted, "decoded", 0)
    assert list(table.scan_keys(10, 4000)) == list(range(10, 4000))

    sorted_pages = []
    sort = byte_table._sorted_entries
    monkeypatch.setattr(byte_table, "_sorted_entries", lambda *page: sorted_pages.append(page) or sort(*page))
    assert (table.count(10, 4000), Counted.decoded, len(sorted_pages)) == (3990, 0, 2)


def test_a_shorter_tuple_within_a_bound_sorts_as_in_python() -> None:
    keys = [((first, second), last) for first in "ab" for second in (-1, 1) for last in (0, 1)]
    table = class_with(Table[tuple[tuple[str, int], int], int], dict.fromkeys(keys, 0))().rows
    for bound in [(), ((),), (("b",),), (("b",), 1), (("a", 1),), (("a", 1), 1)]:
        assert list(table.scan_keys(bound)) == [key for key in keys if key >= bound]
        assert list(table.scan_keys(stop=bound)) == [key for key in keys if key < bound]

    with pytest.raises(TypeError, match="expected a tuple of 2 items, got 3 items"):
        table.scan((("a", 1), 0, 0))
    with pytest.raises(TypeError, match="expected a tuple of 2 items, got 1 items"):
        table.scan(after=(("a", 1),))


class Orders(Replicated):
    totals: Table[tuple[str, int], int]
    by_day: Table[tuple[str, date], int]

    def __init__(self) -> None:
        self.totals = {("ann", 1): 5, ("bob", 1): 7}
        self.by_day = {("ann", date.min): 5, ("bob", date.min): 7}

    @query
    def total_from(self, name: str) -> int:
        return sum(total for _, total in self.totals.scan((name,)))

    @command
    def bill_from(self, name: str) -> int:
        return self.total_from(name)

    @command
    def bill_days_from(self, name: str) -> int:
        return sum(total for _, total in self.by_day.scan((name,)))


class Shops(Replicated):
    orders: Orders

    def __init__(self) -> None:
        self.orders = Orders()

    @command
    def bill_from(self, name: str) -> int:
        return self.orders.bill_from(name)


@pytest.mark.parametrize("cls", [Orders, Shops])
def test_a_shorter_tuple_keeps_failing_a_command_in_older_formats(cls: Any) -> None:
    replica = Replica(cls, format=SHORT_BOUND_FORMAT - 1)
    with pytest.raises(TypeError) as raised:
        replica.call(cls.bill_from, "b")
    assert str(raised.value) == "invalid key for Orders.totals: expected a tuple of 2 items, got 1 items"
    assert "deploy a new version of the class" in str(raised.value.__cause__)

    replica.format = SHORT_BOUND_FORMAT
    assert replica.call(cls.bill_from, "b") == 7


def test_a_shorter_tuple_needs_no_format_where_no_log_has_the_error() -> None:
    replica = Replica(Orders, format=2)
    assert replica.call(Orders.bill_days_from, "b") == replica.state.total_from("b") == 7


# ---- releases --------------------------------------------------------------------------------------------------------


async def migrated(old_type: Any, rows: dict[Any, int], new_type: Any, format: int) -> Any:
    old = class_with(old_type, rows)
    replica = Replica(old, format=format)
    await replica.restart(class_with(new_type, version=2, before=old))
    await replica.upgrade(2)
    await replica.restart()
    return replica.state.rows


@pytest.mark.parametrize("format", [6, NEWEST_FORMAT])
@pytest.mark.parametrize(
    ("old", "key", "new", "expected"),
    [
        (dict[Key, int], KEY, Table[Key, int], KEY),
        (Table[Key, int], KEY, dict[Key, int], KEY),
        (dict[datetime, int], NOON.astimezone(EAST), Table[datetime, int], NOON),
        (Table[State, int], State.OPEN, Table[WiderState, int], WiderState.OPEN),
        (Table[State, int], State.OPEN, Table[Literal["open", "closed"], int], "open"),
        (Table[State, int], State.OPEN, Table[str, int], "open"),
        (Table[Literal["open"], int], "open", Table[str, int], "open"),
        (Table[Literal[True], int], True, Table[bool, int], True),
        (Table[Rank, int], Rank.LOW, Table[int, float], 1),
        (Table[tuple[int, State], int], (1, State.OPEN), Table[tuple[int, str], int], (1, "open")),
    ],
)
async def test_a_migration_carries_keys_over(old: Any, key: Any, new: Any, expected: Any, format: int) -> None:
    rows = await migrated(old, {key: 1}, new, format)
    assert repr(list(rows)) == repr([expected])
    assert rows[expected] == 1


async def test_a_migration_fails_instead_of_merging_two_rows() -> None:
    class Old(class_with(dict[datetime, int]), name="Store"):
        @command
        def fill(self) -> None:
            ambiguous = datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
            self.rows = {ambiguous: 1, ambiguous.astimezone(UTC): 2}  # Python treats these as different

    replica = Replica(Old, format=NEWEST_FORMAT)
    await replica.restart(class_with(Table[datetime, int], version=2, before=Old))
    replica.call(Old.fill)
    with pytest.raises(Exception, match="would become equal"):
        await replica.upgrade(2)


def counter_of(key_type: Any, base: Any = Replicated, **keywords: Any) -> Any:
    class Counter(base, **keywords):
        counts: Table[key_type, int]

        def __init__(self) -> None:
            self.counts = Table()

        @command
        def add(self, name: str) -> int:
            self.counts[name] = self.counts.get(name, 0) + 1
            return self.counts.count()

        @command
        def total(self, start: str) -> int:
            return sum(count for _, count in self.counts.scan(start))

        @command
        def total_or_zero(self) -> int:
            try:
                return sum(self.counts.values())
            except Refused:
                return 0

    return Counter


async def test_a_value_that_a_later_version_adds_cannot_be_stored_before_it() -> None:
    old = counter_of(Literal["a"])
    new = counter_of(Annotated[Literal["a", "b"], Since(2).values("b")], version=2)
    first, second = Replica(old), Replica(old)
    await second.restart(new)

    errors = []
    for replica, cls in ((first, old), (second, new)):
        replica.call(cls.add, "a")
        with pytest.raises(TypeError, match="'b' is not a value of its type in this version") as raised:
            replica.call(cls.add, "b")
        errors.append(str(raised.value))
    assert errors[0] == errors[1]
    assert await first.snapshot() == await second.snapshot()

    await second.upgrade(2)
    second.call(new.add, "b")
    await second.restart()
    assert second.state.counts == {"a": 1, "b": 1}


async def test_an_older_datastore_fails_only_the_calls_that_decode_a_newer_key() -> None:
    old, new = counter_of(State, Datastore), counter_of(WiderState, Datastore)
    pair = Pair(old)
    pair.call(old.add, "open")
    await pair.restart(new)
    pair.call(new.add, "archived")
    await pair.restart(old)

    for call in ((old.total, "a"), (old.total_or_zero,)):
        with pytest.raises(Refused, match=r"a key of Counter\.counts .* 'archived'") as raised:
            pair.call(*call)
        assert raised.value.retryable
    assert (pair.call(old.add, "open"), pair.call(old.total, "b")) == (2, 2)
    labels = [pair.state.counts.label(key) for key, _ in pair.state.counts.entries()]
    assert labels == ["['archived']", "[<State.OPEN: 'open'>]"]
    await pair.assert_equal()

    await pair.restart(new)
    assert pair.state.counts == {WiderState.ARCHIVED: 1, WiderState.OPEN: 2}


def archive_of(key_type: Any) -> Any:
    class Archive(Datastore):
        current: Table[key_type, int]
        previous: Table[State, int]

        @command
        def add(self, name: str) -> None:
            self.current[name] = 1

        @command
        def keep(self) -> None:
            self.previous = self.current

    return Archive


async def test_an_older_datastore_cannot_copy_a_newer_key_to_a_table_that_lacks_its_value() -> None:
    old, new = archive_of(State), archive_of(WiderState)
    pair = Pair(new)
    pair.call(new.add, "archived")
    await pair.restart(old)

    with pytest.raises(Refused, match=r"a key of Archive\.current .* 'archived'"):
        pair.call(old.keep)
    assert len(pair.state.previous) == 0
