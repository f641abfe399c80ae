"""The guide's recipes bring back a table's rows and its schema."""

import asyncio

import pytest

from raftify_ffi import kit
from support.archive.archiving import archiving
from support.plugins.skips import need
from support.running.cli_runner import environment_with_scripts
from support.running.doc_examples import blocks_of
from support.running.processes import run_command

PAGE = {block.directive: block.text for block in blocks_of("operations", "continuous-backup.md")}
SHOP = """
CREATE TABLE audit (item);
CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, item TEXT, code UNIQUE, price REAL, twice AS (2 * price));
CREATE UNIQUE INDEX one_of_each ON orders (item, price);
CREATE TRIGGER audited AFTER UPDATE ON orders BEGIN INSERT INTO audit VALUES (new.item); END;
INSERT INTO orders (item, code, price) VALUES ('it''s
INSERT INTO', x'00ff', 0.1), ('lamp', 2, NULL), ('é', 3, 7), ('', 4, 0);
DELETE FROM orders WHERE id = 4;
"""
QUERIES = "type, name, sql FROM sqlite_master", "* FROM orders", "* FROM audit", "* FROM sqlite_sequence"


@pytest.mark.parametrize(
    ("recipe", "mistake"),
    [("dropped table", "DROP TABLE orders"), ("deleted rows", "DELETE FROM orders WHERE id != 2")],
)
async def test_a_recipe_undoes_its_mistake(raft_cluster, tmp_path, recipe, mistake):
    need("sqlite3")
    cluster = await raft_cluster(lambda: kit.SqliteStore(tmp_path / "data.db"), nodes=1)
    db = kit.SqliteStore.on(cluster[1].raft)

    async def contents():
        return [set(await db.query(f"SELECT {query}")) for query in QUERIES]

    async with archiving(cluster.addrs.values(), tmp_path / "archive"):
        await db.executescript(SHOP)
        before, index = await contents(), cluster[1].status.commit_index
        await db.execute(mistake)
    script = (PAGE["export"] + PAGE[recipe]).replace("/mnt/backups/shop", "archive").replace("5511", str(index))
    command = ["bash", "-eo", "pipefail", "-c", script.replace("127.0.0.1:7001", cluster.addrs[1])]
    done = await asyncio.to_thread(run_command, command, tmp_path, environment_with_scripts())
    assert done.returncode == 0, done.stderr
    assert await contents() == before
