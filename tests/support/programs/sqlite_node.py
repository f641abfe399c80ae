"""A node of one with an `SqliteStore`. It inserts running numbers all the time, several at once, and says what was acknowledged:
`ack N`. At its start it says up to which number its file has them: `has N`.

sqlite_node.py DIRECTORY ADDRESS
"""

import asyncio
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path

from raftify_ffi import Raft
from raftify_ffi.kit import SqliteStore
from support.harness import quick_config


async def main() -> None:
    directory, addr = Path(sys.argv[1]), sys.argv[2]
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(directory / "data.db")) as db:
        print(f"has {db.execute('SELECT max(number) FROM heard').fetchone()[0]}", flush=True)
    config = quick_config(directory, snapshot_entries=200, trailing_entries=50)
    async with Raft.build(1, addr, SqliteStore(directory / "data.db"), config) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE IF NOT EXISTS heard (position INTEGER PRIMARY KEY, number INTEGER)")
        ((newest,),) = await db.query("SELECT coalesce(max(number), 0) FROM heard")
        print(f"complete {newest}", flush=True)

        async def insert(number: int) -> None:
            await db.execute("INSERT INTO heard (number) VALUES (?)", [number])
            print(f"ack {number}", flush=True)

        while True:
            await asyncio.gather(*(insert(newest + one) for one in range(1, 8)))
            newest += 7


asyncio.run(main())
