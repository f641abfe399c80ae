"""`SqliteStore` on clusters: SQL from members, clients and the command line, nodes that are killed, and a new member."""

import asyncio
import json
import sqlite3
import sys
import textwrap
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    InvalidArgument,
    Raft,
    RaftServiceClient,
    Refused,
    connect_blocking,
)
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, one_node, quick_config
from support.locations import PROGRAMS
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.cli_runner import raftify_cli
from support.running.doc_examples import blocks_of
from support.running.processes import Process, free_ports, run_command
from support.sql.clusters import rows_of, stores

#: Some tests start several programs, one after the other.
pytestmark = pytest.mark.hangs_after(600)
PROGRAM = PROGRAMS / "sqlite_node.py"


async def test_sql_comes_to_the_same_from_every_node_and_client(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    first, second, third = (SqliteStore.on(node.raft) for node in cluster.nodes)
    await first.execute("CREATE TABLE stock (item TEXT PRIMARY KEY, number INTEGER, at DEFAULT CURRENT_TIMESTAMP)")
    assert (await second.execute("INSERT INTO stock (item, number) VALUES (?, ?)", ["chair", 4])).rowcount == 1
    assert (await third.executemany("INSERT INTO stock (item) VALUES (?)", [["a"], ["b"]])).rowcount == 2
    assert [rows.rowcount for rows in await third.executescript("UPDATE stock SET number = 4; -- so\n;")] == [3]
    rows = await third.query("SELECT item, number FROM stock WHERE item = :item", {"item": "chair"})
    assert rows == [("chair", 4)] and rows.columns == ("item", "number")
    with pytest.raises(Refused, match=r"UNIQUE constraint failed: stock\.item") as refused:
        await second.transaction(["UPDATE stock SET number = 9", ("INSERT INTO stock (item) VALUES (?)", ["a"])])
    assert refused.value.code == "sqlite3.IntegrityError"
    with pytest.raises(Refused, match="use execute"):
        await first.query("DELETE FROM stock")
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        db = SqliteStore.on(client)
        assert await db.execute("UPDATE stock SET number = number + 1 WHERE item = 'chair' RETURNING number") == [(5,)]
        watched = db.watch("SELECT number FROM stock WHERE item = 'chair'")
        assert await anext(watched) == [(5,)]
        await first.execute("UPDATE stock SET number = 6")
        assert await asyncio.wait_for(anext(watched), TIMEOUT) == [(6,)]
        assert await db.query("SELECT count(*) FROM stock", level="stale") == [(3,)]
        with pytest.raises(Refused, match="no such table") as refused:
            await db.query("SELECT * FROM missing")
        assert refused.value.committed is False
        with pytest.raises(InvalidArgument, match="give a list of statements"):
            await db.transaction("DELETE FROM stock")

    def blocking() -> list[Any]:
        with connect_blocking(*cluster.addrs.values()) as client:
            db = SqliteStore.on(client)
            with pytest.raises(InvalidArgument, match="give a list of statements"):
                db.transaction("DELETE FROM stock")
            assert db.executescript("UPDATE stock SET number = 6; SELECT max(number) FROM stock")[1] == [(6,)]
            found = db.transaction(["DELETE FROM stock WHERE item = 'a'", "SELECT count(*) FROM stock"])
            return [found[0].rowcount, found[1], db.query("SELECT max(number) FROM stock"), next(db.watch("SELECT 1"))]

    assert await asyncio.to_thread(blocking) == [1, [(2,)], [(6,)], [(1,)]]
    await cluster.settle()
    assert await second.query("SELECT count(*) FROM stock", level="stale") == [(2,)]
    one, *others = [rows_of(tmp_path / f"{node.id}.db") for node in cluster.nodes]
    assert all(other == one for other in others)


async def test_a_new_member_is_served_while_writes_go_on(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path), nodes=1, snapshot_entries=0, trailing_entries=0)
    db = SqliteStore.on(cluster.leader.raft)
    await db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    for _ in range(10):
        await db.executemany("INSERT INTO t (v) VALUES (?)", [[b"x" * 1000]] * 1000)
    await cluster.leader.raft.snapshot()
    written = 0
    joined = False

    async def write() -> None:
        nonlocal written
        while not joined:
            await db.execute("INSERT INTO t (v) VALUES ('later')")
            written += 1

    writing = asyncio.create_task(write())
    store, addr = SqliteStore(tmp_path / "new.db"), free_addrs(1)[0]
    member = await Raft.join_cluster(addr, store, quick_config(tmp_path), seeds=list(cluster.addrs.values()))
    joined = True
    await writing
    expected = [(10_000 + written,)]
    assert written and await SqliteStore.on(member).query("SELECT count(*) FROM t") == expected
    await member.close()
    assert rows_of(tmp_path / "new.db") == rows_of(tmp_path / "1.db")
    # It goes on with its own file, and needs no snapshot.
    again = SqliteStore(tmp_path / "new.db")
    async with Raft.build(member.node_id, addr, again, quick_config(tmp_path)) as member:
        assert await SqliteStore.on(member).query("SELECT count(*) FROM t") == expected


async def test_a_node_killed_in_the_middle_of_writes_has_each_of_them_once(tmp_path: Path) -> None:
    command = [sys.executable, str(PROGRAM), str(tmp_path), f"127.0.0.1:{free_ports(1)[0]}"]
    acknowledged: set[int] = set()
    for round_ in range(3):
        with Process(command, tmp_path, environment()) as process:
            if round_ > 0:
                has = int(process.wait_for_line("has ").removeprefix("has "))
                assert has >= max(acknowledged)
            complete = int(process.wait_for_line("complete ").removeprefix("complete "))
            assert complete >= max(acknowledged, default=0)
            for _ in range(150 + 3 * round_):
                process.wait_for_line("ack ")
            process.kill()
            acknowledged |= {int(line.removeprefix("ack ")) for line in process.output if line.startswith("ack ")}
    with closing(sqlite3.connect(tmp_path / "data.db")) as db:
        numbers = [number for (number,) in db.execute("SELECT number FROM heard ORDER BY number")]
        assert db.execute("PRAGMA quick_check").fetchall() == [("ok",)]
    assert len(numbers) == len(set(numbers)) and acknowledged <= set(numbers)


async def test_the_command_line_runs_sql(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:

        async def run(*arguments: str) -> Any:
            return await asyncio.to_thread(raftify_cli, tmp_path, "sql", *arguments[:-1], raft.addr, arguments[-1])

        assert json.loads((await run("CREATE TABLE stock (item TEXT, number INTEGER)")).stdout) == {"changed": 0}
        db = SqliteStore.on(raft)
        await db.execute("INSERT INTO stock VALUES (?, 4)", ["chair"])
        assert json.loads((await run("SELECT * FROM stock")).stdout) == [{"item": "chair", "number": 4}]
        assert "chair" in (await run("-o", "table", "SELECT * FROM stock")).stdout
        assert json.loads((await run("\ufeffSELECT 1 AS one;;")).stdout) == [{"one": 1}]
        wrong = await run("SELECT * FROM missing")
        assert wrong.returncode == 4 and "no such table: missing" in wrong.stderr

        several = "UPDATE stock SET number = 5; SELECT number, 'a;b' AS text, 7 AS number FROM stock; DELETE FROM stock"
        assert (await run(f"{several}; SELECT * FROM missing")).returncode == 4
        (tmp_path / "several.sql").write_text(f"-- so\n{several};\n")
        command = ["sh", "-c", '"$0" -m raftify_ffi.cli sql "$1" - < several.sql', sys.executable, raft.addr]
        done = await asyncio.to_thread(run_command, command, tmp_path, environment(), TIMEOUT)
        assert json.loads(done.stdout) == [
            {"changed": 1},
            [{"number": 5, "text": "a;b", "number:1": 7}],
            {"changed": 1},
        ]
        # A row that is too wide has a table of its own.
        wide = await run("-o", "table", "SELECT " + ", ".join(f"'{'x' * 20}' AS column{n}" for n in range(20)))
        assert "row 1" in wide.stdout and "column19" in wide.stdout and wide.stdout.count("x" * 20) == 20


async def run_block(text: str, db: Any, names: dict[str, Any]) -> None:
    exec(f"async def shown(db):\n{textwrap.indent(text, '    ')}", names)
    await names["shown"](db)


async def test_the_blocks_of_the_page_work(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    program, *in_a_node = (
        block for block in blocks_of("guides", "sqlite.md", "sql-transactions.md") if block.directive
    )
    assert [program.directive, *(one.directive for one in in_a_node)] == ["save stock.py", *["in a node"] * 3]
    (tmp_path / "stock.py").write_text(program.text.replace(":7001", f":{free_ports(1)[0]}"))
    for _ in range(2):
        done = await asyncio.to_thread(run_command, [sys.executable, "stock.py"], tmp_path, environment(), TIMEOUT)
        assert done.stdout == "[('chair', 4)]\n", done.stderr
    monkeypatch.chdir(tmp_path)
    schema = """
        CREATE TABLE users (name TEXT PRIMARY KEY);
        CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT, name REFERENCES users);
        INSERT INTO users VALUES ('ann');
        INSERT INTO orders VALUES (5, 'chair', 'ann'), (7, 'chair', 'ann');
    """
    names: dict[str, Any] = {"Refused": Refused}
    async with one_node(tmp_path / "other", SqliteStore(tmp_path / "other.db")) as raft:
        db = SqliteStore.on(raft)
        await db.executescript(schema)
        insert, _, transaction = in_a_node
        for block in (insert, transaction):
            await run_block(block.text, db, names)
        assert await db.query("SELECT id, name FROM orders") == [(5, "ann"), (7, "ann"), (8, None), (9, "ann")]
    said = "1 row has the id 8\nsqlite3.IntegrityError UNIQUE constraint failed: orders.id\n"
    assert capsys.readouterr().out == said
