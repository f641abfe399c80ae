"""`raftify_cli table` and `debug entries` on backups and directories, which need none of the application's code."""

import asyncio
import json
import random
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient
from support.compat.released import unpacked
from support.harness import free_addrs, one_node
from support.replicated.datastore_releases import load
from support.replicated.help_desk import Desk, Library, Order, lines_of, table, users
from support.running.cli_runner import answer, raftify_cli

WITHOUT_FINAL_SNAPSHOT = {"shutdown_snapshot_timeout": 0}


def contents_of(directory: Path):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def rows_of(done):
    assert done.returncode == 0, done.stderr
    return [(row["key"], row["value"]) for row in json.loads(done.stdout)]


async def changes_by_command(directory: Path, *options: str):
    done = await asyncio.to_thread(raftify_cli, directory, "debug", "entries", "logs", *options)
    shown = [entry["data"] for entry in answer(done)["entries"]]
    return [(one["command"], one["changes"]) for one in shown if isinstance(one, dict) and "changes" in one]


async def test_an_export_and_an_import_give_equal_values(tmp_path):
    at = datetime(2027, 1, 4, 9, tzinfo=UTC)
    async with one_node(tmp_path / "old", Desk()) as old, one_node(tmp_path / "new", Desk()) as new:
        await old.call(Desk.sign_up, users(700))
        await old.call(Desk.place, "ann", 1, Order("paid", Decimal("1.50"), at, b"abcd", {"a": [1.0, float("inf")]}))
        await old.call(Desk.score, {2**62: float("nan"), -1: -0.0})
        await table(tmp_path, "set", old.addr, "scores", str(2**70), "1")
        await table(
            tmp_path, "set", old.addr, "orders", '["ann", 1]', "--field", "at=2027-07-01T09:00:00[Europe/Paris]"
        )
        async with RaftServiceClient.connect(old.addr) as client:
            await client.backup(tmp_path / "backup")

        exported = await table(tmp_path, "export", old.addr)
        imported = await table(tmp_path, "import", new.addr, "-", stdin=exported.stdout.encode())

        assert imported.returncode == 0, imported.stderr
        everything = await new.call(Desk.everything)
        assert everything == await old.call(Desk.everything)
        assert "Europe/Paris" in everything and f"{2**70}: 1.0" in everything

    for source in ("backup", "old", "new/node-1", "-"):
        done = await table(tmp_path, "export", source, stdin=(tmp_path / "backup").read_bytes())
        assert (done.stdout, done.stderr) == (exported.stdout, "")


@pytest.mark.parametrize("seed", range(2))
async def test_a_directory_has_the_rows_of_its_snapshot_and_its_log(tmp_path, seed):
    rng, model, (addr,) = random.Random(seed), {}, free_addrs(1)

    async def check():
        start, stop, is_reverse = rng.randrange(-50, 600), rng.randrange(600, 1300), rng.random() < 0.5
        bounds = ["--start", str(start), "--stop", str(stop), *["--reverse"] * is_reverse]
        expected = sorted(((key, one) for key, one in model.items() if start <= key < stop), reverse=is_reverse)
        assert rows_of(await table(tmp_path, "scan", "logs", "scores", "--limit", "0", *bounds)) == expected
        assert json.loads((await table(tmp_path, "list", "logs")).stdout)["tables"][1]["rows"] == len(model)

    for _ in range(2):
        async with one_node(tmp_path / "logs", Desk(), addr=addr, **WITHOUT_FINAL_SNAPSHOT) as raft:
            for _ in range(6):
                scores = {key: rng.choice([None, rng.random(), 1.0]) for key in rng.sample(range(1200), 700)}
                is_cleared = rng.random() < 0.2
                await raft.call(Desk.score, scores, is_cleared)
                model = {key: one for key, one in (({} if is_cleared else model) | scores).items() if one is not None}
                if rng.random() < 0.3:
                    await raft.snapshot()
                await check()

        before = contents_of(tmp_path / "logs")
        await check()
        assert contents_of(tmp_path / "logs") == before


FIRST = """
@dataclass
class User:
    name: str

class Desk(Datastore):
    users: Table[str, User]

    @command
    def add(self, name: str) -> None:
        self.users[name] = User(name)
"""
EXTENDED = FIRST.replace("    name: str\n", "    name: str\n    plan: str = 'free'\n").replace(
    "    users:", "    limit: int = 5\n    notes: Table[int, str]\n    users:"
)
MIGRATED = (
    FIRST.replace("class Desk(Datastore)", "class Old(Datastore, name='Desk')")
    + """
class Desk(Datastore, version=2, before=Old):
    users: Table[int, str]

    def upgrade(self, old: Old) -> None:
        self.users = {len(name): name for name in old.users}

    @command
    def put(self, name: str) -> None:
        self.users[len(name)] = name
"""
)


async def test_the_log_may_extend_the_schema(tmp_path):
    (addr,) = free_addrs(1)
    for source, name in ((FIRST, "ann"), (EXTENDED, "bob")):
        release = load(source)
        settings = WITHOUT_FINAL_SNAPSHOT if source is EXTENDED else {}
        async with one_node(tmp_path / "logs", release.Desk(), addr=addr, **settings) as raft:
            await raft.call(release.Desk.add, name)

    done = await table(tmp_path, "export", "logs")
    assert "may include uncommitted entries" in done.stderr
    assert lines_of(done) == [
        {"field": "limit", "value": 5},
        {"table": "users", "key": "ann", "value": {"name": "ann", "plan": "free"}},
        {"table": "users", "key": "bob", "value": {"name": "bob", "plan": "free"}},
    ]

    older = await table(tmp_path, "export", "logs", "--snapshot-only")
    assert lines_of(older) == [{"table": "users", "key": "ann", "value": {"name": "ann"}}]
    assert "without the log after it (1 command)" in older.stderr

    assert (await changes_by_command(tmp_path))[-1] == ("add", lines_of(done)[2:])
    text = await asyncio.to_thread(raftify_cli, tmp_path, "debug", "entries", "logs", "-o", "table")
    assert 'users["bob"] = {"name": "bob", "plan": "free"}' in text.stdout


async def test_a_migration_is_read_only_from_a_later_snapshot(tmp_path):
    (addr,), logs = free_addrs(1), tmp_path / "logs"
    first, second = load(FIRST), load(MIGRATED)
    async with one_node(logs, first.Desk(), addr=addr) as raft:
        await raft.call(first.Desk.add, "ann")

    async with one_node(logs, second.Desk(), addr=addr, **WITHOUT_FINAL_SNAPSHOT) as raft:
        # The node cannot write the snapshot that follows a migration.
        snapshots = logs / "node-1" / "snapshots"
        snapshots.rename(logs / "hidden")
        snapshots.symlink_to(logs / "missing")
        await raft.set_version(2, force=True)  # a rehearsal would need the snapshot
        await raft.call(second.Desk.put, "carl")
    snapshots.unlink()
    (logs / "hidden").rename(snapshots)

    refused = await table(tmp_path, "scan", "logs", "users")
    assert refused.returncode == 1 and "1 command and the activation of version 2" in refused.stderr
    assert rows_of(await table(tmp_path, "scan", "logs", "users", "--snapshot-only")) == [("ann", {"name": "ann"})]
    assert "encoded_key" in (await changes_by_command(tmp_path))[-1][1][0]

    async with one_node(logs, second.Desk(), addr=addr) as raft:
        await raft.call(second.Desk.put, "al")
    assert rows_of(await table(tmp_path, "scan", "logs", "users")) == [(2, "al"), (3, "ann"), (4, "carl")]

    # The snapshot's types fit only the entries after the migration.
    assert [changes[0].get("key") for _, changes in await changes_by_command(tmp_path)][-2:] == [4, 2]


async def test_the_log_of_another_class_is_never_skipped_silently(tmp_path):
    async with one_node(tmp_path / "logs", Library(), **WITHOUT_FINAL_SNAPSHOT) as raft:
        await raft.call(Library.lend, 1, "ann")
        refused = await table(tmp_path, "list", "logs")
        assert refused.returncode == 1 and "1 command after the initial state" in refused.stderr

        await raft.call(Library.visit, 1, 20_000)  # a snapshot has this list in several pieces
        await raft.call(Library.visit, 2, 1)
        await raft.snapshot()
        visits = answer(await table(tmp_path, "get", "logs", "visits"))
        assert visits == {"value": {"1": list(range(20_000)), "2": [0]}}
        await raft.call(Library.lend, 2, "bob")

    refused = await table(tmp_path, "export", "logs", "--file", "rows.jsonl")
    assert refused.returncode == 1 and "--snapshot-only" in refused.stderr
    assert list(tmp_path.glob("rows*")) == []
    assert rows_of(await table(tmp_path, "scan", "logs", "loans", "--snapshot-only")) == [(1, "ann")]


async def test_a_wrong_source_is_named(tmp_path):
    async with one_node(tmp_path / "logs", Library()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.call(Library.lend, 1, "ann")
        await client.backup(tmp_path / "backup")
    data = (tmp_path / "backup").read_bytes()
    (tmp_path / "cut").write_bytes(data[: len(data) // 2])
    sql = unpacked("5ebaf16", "sql", tmp_path) / "logs" / "node-1"

    for words, code, message in (
        (["list", "./missing"], 2, "no such file"),
        (["list", "cut"], 6, "cut"),
        (["list", str(sql)], 1, "does not hold the state of a replicated class"),
        (["scan", "backup", "visits"], 2, "not a table"),
        (["scan", "backup", "loans", "--index", "reader"], 2, "needs a running datastore"),
        (["delete", "logs", "loans", "1"], 2, "cannot be changed"),
    ):
        done = await table(tmp_path, *words)
        assert done.returncode == code and message in done.stderr, done.stderr


# ---- earlier releases ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("commit", "source", "count", "line"),
    [
        ("5ebaf16", "objects/logs/node-1", 10, {"field": "doors.hits", "value": {"door 0": [29]}}),
        ("5ebaf16", "service/logs/node-1", 0, None),
        ("57dec56", "service/logs/node-1", 0, None),
        (
            "57dec56",
            "objects/logs/node-1",
            1521,
            {"table": "shelves.books", "at": ["shelf 0"], "key": {"$base64": "AA=="}, "value": [0, 0]},
        ),
        ("9f031a1", "league/logs", 16, {"field": "cups", "value": "cup 4"}),
        (
            "af2421d",
            "shop/backup.snapshot",
            17,
            {"field": "last", "value": {"city": "town7", "floor": 0, "__unset__": ["floor"]}},
        ),
    ],
)
async def test_the_state_of_an_earlier_release_is_exported_without_the_kit(tmp_path, commit, source, count, line):
    name, _, inner = source.partition("/")
    path = unpacked(commit, name, tmp_path) / inner

    lines = lines_of(await table(tmp_path, "export", str(path), "--snapshot-only"))

    assert len(lines) == count
    assert line is None or line in lines


async def test_an_old_row_of_a_deterministic_class_has_the_defaults_of_added_fields(tmp_path):
    source = FIRST.replace("Datastore", "Replicated") + "\n    def __init__(self):\n        self.users = Table()\n"
    added = source.replace("    name: str\n", "    name: str\n    plan: Annotated[str, Since(2)] = 'free'\n")
    first, second = load(source), load("from raftify_ffi import Since", added.replace("ed):", "ed, version=2):"))
    (addr,) = free_addrs(1)

    async with one_node(tmp_path / "logs", first.Desk(), addr=addr) as raft:
        await raft.call(first.Desk.add, "ann")
    async with one_node(tmp_path / "logs", second.Desk(), addr=addr) as raft:
        await raft.set_version(2)

    assert rows_of(await table(tmp_path, "scan", "logs", "users")) == [("ann", {"name": "ann", "plan": "free"})]
