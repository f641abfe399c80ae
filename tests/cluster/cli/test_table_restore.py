"""What `raftify_cli table export` and `import` keep of a datastore, also if an import fails halfway."""

import asyncio
import json
import random
import re
import shlex
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import count
from zoneinfo import ZoneInfo

import pytest

from raftify_ffi import kit
from raftify_ffi._admin.table_admin import TableAdmin
from raftify_ffi.cli import _table_check
from raftify_ffi.cli._exit import ExitCode
from support.harness import free_addrs, one_node
from support.polling import until
from support.replicated.datastore_releases import load
from support.replicated.help_desk import Desk, lines_of, table, users
from support.running.cli_runner import answer, failure

LAX = """
class Line(BaseModel):
    price: Decimal
    note: str | None = None

@dataclass
class Order:
    code: str
    count: int
    at: datetime | None = None
    lines: list[Line] = field(default_factory=list)
    data: bytes = b""

class Shop(Datastore, Timed):
    orders: Table[tuple[str, int], Order]
    last_number: int = 0

    @command
    def put(self, name: str, order: Order, seconds: float | None = None) -> None:
        self.last_number += 1
        self.orders[name, self.last_number] = order
        if seconds is not None:
            self.alarms.set(name, seconds)

    @command
    def clear(self) -> None:
        self.orders.clear()

    def on_alarm(self, name: str) -> None:
        del self.orders[next(self.orders.scan_keys(prefix=(name,)))]
"""
STRICT = LAX.replace("count: int", "count: Annotated[int, Meta(ge=0)]").replace(
    "orders: Table[tuple[str, int], Order]", 'orders: Annotated[Table[tuple[str, int], Order], Unique("code")]'
)
TEXTS = ["", " ", "a", "=A1", "'=", "-", 'a,"b"\r\n;', "Zoë\u2028", "NULL", "1,234", "\\x00", "{a}"]


@pytest.fixture(scope="module")
def lax():
    return load(LAX)


@pytest.fixture(scope="module")
def strict():
    return load(STRICT)


def contents(raft):
    """The text also has time zones, exponents and the fields of a model that are set."""
    return raft.read(
        lambda shop: [
            (key, repr(order), [line.model_fields_set for line in order.lines]) for key, order in shop.orders.items()
        ]
    )


def any_order(rng, release):
    zone = rng.choice([None, UTC, ZoneInfo("Europe/Paris")])
    at = (datetime(2027, 10, 31) + timedelta(seconds=rng.random() * 1e4)).replace(tzinfo=zone)
    notes = rng.choices([{}, {"note": None}, {"note": rng.choice(TEXTS)}], k=rng.randrange(3))
    lines = [release.Line(price=Decimal(rng.randrange(-999, 999)) / 100, **note) for note in notes]
    return release.Order(rng.choice(TEXTS), rng.randrange(-2, 9), rng.choice([None, at]), lines, rng.randbytes(2))


def fail_at_upsert(patch, number, fail):
    """Calls `fail` before or after that upsert, and makes the batches small."""
    upsert, numbers = TableAdmin.upsert, count(1)

    async def failing(admin, *arguments, **options):
        call = upsert(admin, *arguments, **options)
        return await (fail(call) if next(numbers) == number else call)

    patch.setattr(TableAdmin, "upsert", failing)
    patch.setattr(_table_check, "MAX_UPSERTED_ROWS", 5)


@pytest.mark.parametrize("seed", range(4))
async def test_an_export_restores_the_same_datastore(tmp_path, monkeypatch, lax, strict, seed):
    rng, (addr,) = random.Random(seed), free_addrs(1)
    delays = {}
    async with one_node(tmp_path / "old", lax.Shop(), shutdown_snapshot_timeout=0) as old:
        for _ in range(30):
            name, seconds = rng.choice(TEXTS), rng.choice([None, 1e6, 2e6])
            await old.call(lax.Shop.put, name, any_order(rng, lax), seconds)
            delays |= {} if seconds is None else {name: seconds}
            if rng.random() < 0.05:
                await old.snapshot()

        expected = await contents(old)
        await table(tmp_path, "export", old.addr if seed % 2 else "old", "--file", "all.jsonl")
        await table(tmp_path, "export", old.addr, "orders", "--file", "orders.csv")
        await old.call(lax.Shop.clear)
        assert (await table(tmp_path, "import", old.addr, "orders.csv", "--table", "orders")).stderr == ""
        assert await contents(old) == expected

    async def interrupt(upsert):
        await upsert if rng.random() < 0.5 else upsert.close()
        raise KeyboardInterrupt

    async with one_node(tmp_path / "new", strict.Shop(), addr=addr) as new:
        with monkeypatch.context() as patch:
            fail_at_upsert(patch, rng.randint(1, 6), interrupt)
            message = failure(await table(tmp_path, "import", addr, "all.jsonl"), ExitCode.INTERRUPTED)

    async with one_node(tmp_path / "new", strict.Shop(), addr=addr) as new:
        done = await table(tmp_path, "import", addr, "all.jsonl", *message.split()[-2:])
        assert done.returncode == 0, done.stderr
        assert (await contents(new), new.store.last_number) == (expected, 30)

        alarms = {
            line["alarm"]: line["seconds"]
            for line in lines_of(await table(tmp_path, "export", addr))
            if "alarm" in line
        }
        assert alarms == pytest.approx(delays, abs=1000)


async def test_old_violations_and_duplicates_are_restored_only_into_an_empty_table(tmp_path, lax, strict):
    async with one_node(tmp_path / "old", lax.Shop()) as old:
        for order in (lax.Order("a", 1), lax.Order("a", -1), lax.Order("b", 1)):
            await old.call(lax.Shop.put, "ann", order)
        await table(tmp_path, "export", old.addr, "--file", "all.jsonl")

    async with one_node(tmp_path / "new", strict.Shop()) as new:
        done = await table(tmp_path, "import", new.addr, "all.jsonl")
        assert "1 restored value with a broken constraint, as in line 3" in done.stderr
        assert (
            "1 restored row with a duplicate of a unique value, as in line 3: line 2 has the same code" in done.stderr
        )
        assert (await table(tmp_path, "import", new.addr, "all.jsonl", "--overwrite")).stderr == ""

        await table(tmp_path, "delete", new.addr, "orders", '["ann", 2]')
        assert "line 3" in failure(
            await table(tmp_path, "import", new.addr, "all.jsonl", "--overwrite"), ExitCode.USAGE
        )


async def test_an_import_does_not_bring_back_an_old_violation_that_is_deleted_after_the_check(
    tmp_path, monkeypatch, lax, strict
):
    async with one_node(tmp_path / "old", lax.Shop()) as old:
        await old.call(lax.Shop.put, "ann", lax.Order("a", -1))
        await table(tmp_path, "export", old.addr, "--file", "all.jsonl")

    async with one_node(tmp_path / "new", strict.Shop()) as new:
        await table(tmp_path, "import", new.addr, "all.jsonl")
        loop = asyncio.get_running_loop()

        async def delete_first(upsert):
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(new.call(strict.Shop.clear), loop))
            return await upsert

        fail_at_upsert(monkeypatch, 1, delete_first)
        done = await table(tmp_path, "import", new.addr, "all.jsonl", "--overwrite")

        assert re.search(r"line 2: .*count.*Nothing was imported", failure(done, ExitCode.REJECTED))
        assert not new.store.orders


async def test_an_import_into_a_datastore_with_rows_swaps_unique_values_and_keeps_the_fields(
    tmp_path, monkeypatch, strict
):
    monkeypatch.setattr(_table_check, "MAX_UPSERTED_ROWS", 1)
    async with one_node(tmp_path / "logs", strict.Shop()) as raft:
        for code in ("left", "right"):
            await raft.call(strict.Shop.put, "ann", strict.Order(code, 1))
        exported = (await table(tmp_path, "export", raft.addr)).stdout
        swapped = re.sub("left|right", lambda found: "left" if found[0] == "right" else "right", exported)
        await raft.call(strict.Shop.put, "ann", strict.Order("later", 1))

        done = await table(tmp_path, "import", raft.addr, "-", "--overwrite", "-o", "json", stdin=swapped.encode())

        assert json.loads(done.stdout)["kept_fields"] == {"last_number": {"value": 3, "in_file": 2}}
        assert "last_number keeps its value 3, although the file has 2" in done.stderr
        assert await raft.read(lambda shop: [order.code for order in shop.orders.values()]) == [
            "right",
            "left",
            "later",
        ]
        assert raft.store.last_number == 3


SEEDED = """
class Tracker(Datastore):
    tickets: Table[int, str]
    last_number: int
    last_batch: tuple[str, int] | None

    def __init__(self) -> None:
        self.last_number, self.last_batch = 1, None
        self.tickets[1] = "welcome"

    @command
    def open(self, title: str) -> None:
        self.last_number += 1
        self.last_batch = "support", self.last_number
        self.tickets[self.last_number] = title
"""


async def test_an_import_adds_no_rows_that_are_ahead_of_a_counter(tmp_path):
    tracker = load(SEEDED).Tracker
    async with one_node(tmp_path / "old", tracker()) as old:
        await old.call(tracker.open, "second")
        await table(tmp_path, "export", old.addr, "--file", "all.jsonl")

    async with one_node(tmp_path / "new", tracker()) as new:
        for name, current in {"last_batch": "null", "last_number": "1"}.items():
            message = failure(await table(tmp_path, "import", new.addr, "all.jsonl", "--overwrite"), ExitCode.REJECTED)
            assert f"{name} would keep its value {current}, although the file has" in message
            assert await new.read(lambda state: list(state.tickets)) == [1]

            advice = shlex.split(message.partition("`raftify_cli table ")[2].partition("`")[0])
            done = await table(tmp_path, *(new.addr if word == "ADDR" else word for word in advice))
            assert done.returncode == 0, done.stderr

        assert (await table(tmp_path, "import", new.addr, "all.jsonl", "--overwrite")).stderr == ""
        await new.call(tracker.open, "third")
        assert await new.read(lambda state: list(state.tickets.values())) == ["welcome", "second", "third"]

    async with one_node(tmp_path / "other", tracker()) as other:
        ignored = ("--ignore", "last_number", "--ignore", "last_batch")
        done = await table(tmp_path, "import", other.addr, "all.jsonl", "--overwrite", *ignored)
        assert (done.stdout, other.store.last_number) == ("imported 2 rows into tickets\n", 1)


COUNTERS = """
class Shop(Datastore):
    orders: Table[int, str]
    last: tuple[int, int]

    def __init__(self) -> None:
        self.last = 1, 9
        self.orders[1] = "sample"
"""


async def test_an_import_does_not_advise_a_value_that_lowers_another_counter(tmp_path):
    lines = [{"field": "last", "value": [2, 3]}, {"table": "orders", "key": 2, "value": "tea"}]
    (tmp_path / "all.jsonl").write_text("\n".join(map(json.dumps, lines)))

    async with one_node(tmp_path / "logs", load(COUNTERS).Shop()) as raft:
        message = failure(await table(tmp_path, "import", raft.addr, "all.jsonl", "--overwrite"), ExitCode.REJECTED)
        assert "`raftify_cli table set ADDR last VALUE` with the higher of each number" in message

        await table(tmp_path, "set", raft.addr, "last", "[2, 9]")
        done = await table(tmp_path, "import", raft.addr, "all.jsonl", "--overwrite")
        assert done.returncode == 0, done.stderr
        assert await raft.read(lambda state: (list(state.orders), state.last)) == ([1, 2], (2, 9))


async def test_an_alarm_fires_after_its_row_has_been_imported(tmp_path, strict):
    row = {"table": "orders", "key": ["ann", 1], "value": {"code": "a", "count": 1}}
    lines = f"{json.dumps({'alarm': 'ann', 'seconds': 0})}\n{json.dumps(row)}"
    async with one_node(tmp_path / "logs", strict.Shop()) as raft:
        done = await table(tmp_path, "import", raft.addr, "-", stdin=lines.encode())

        assert done.stdout == "imported 1 row into orders, 1 alarm\n"
        await until(lambda: not raft.store.orders)


async def test_an_export_says_what_it_leaves_out(tmp_path, lax):
    async with one_node(tmp_path / "logs", lax.Shop()) as raft:
        await raft.call(lax.Shop.put, "ann", lax.Order("a", 1), 1e6)
        assert (await table(tmp_path, "export", raft.addr)).stderr == ""
        assert "lacks 1 pending alarm" in (await table(tmp_path, "export", raft.addr, "orders")).stderr

        async with kit.connect(raft.addr) as shared:
            await shared.queue("mail").put("hello")
        for source in (raft.addr, "logs"):
            assert "lacks the kit's data, such as the jobs" in (await table(tmp_path, "export", source)).stderr


def users_as_json(number):
    return json.dumps([vars(user) for user in users(number)]).encode()


async def test_a_file_that_exceeds_the_quota_is_rejected_whole(tmp_path):
    async with one_node(tmp_path / "logs", Desk()) as raft:
        await raft.set_state_quota(200_000)
        words = ("import", raft.addr, "-", "--table", "users", "--key", "name")

        assert "its quota has room for" in failure(
            await table(tmp_path, *words, stdin=users_as_json(2000)), ExitCode.REJECTED
        )
        assert not raft.store.users
        assert answer(await table(tmp_path, *words, "-o", "json", stdin=users_as_json(500)))["rows"] == {"users": 500}


async def test_an_import_outlasts_its_leader(raft_cluster, tmp_path, monkeypatch, failure):
    cluster, loop = await raft_cluster(Desk), asyncio.get_running_loop()
    leader, addrs = cluster.leader, ",".join(node.raft.addr for node in cluster.nodes)

    async def lose_leader(upsert):
        sent = asyncio.ensure_future(upsert)
        await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(failure.fail(leader), loop))
        return await sent

    fail_at_upsert(monkeypatch, 2, lose_leader)
    options = ("--table", "users", "--key", "name", "--timeout", "120")
    done = await table(tmp_path, "import", addrs, "-", *options, stdin=users_as_json(20))

    assert (done.stdout, done.stderr) == ("imported 20 rows into users\n", "")
    survivor = next(node for node in cluster.nodes if node is not leader)
    assert await survivor.raft.read(lambda desk: list(desk.users.values())) == users(20)
