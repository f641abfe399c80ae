"""A program for PyInstaller to freeze. Usage: frozen_app.py SCENARIO ADDR HTTP_ADDR"""

import asyncio
import logging
import sys
import textwrap
import urllib.request

import click
import sqlalchemy

import raftify_ffi
from raftify_ffi import Config, Replicated, command, kit

SCENARIO, ADDR, HTTP_ADDR = sys.argv[1:]
URL = f"raftify://{ADDR}?timeout=120"
STEP = 1


class Counter(Replicated):
    value: int = 0

    @command
    def add(self, text: str) -> int:
        """Uses a constant, the standard library and an installed package. Only the first is the application's code."""
        self.value += STEP * len(textwrap.dedent(click.unstyle(text)))
        return self.value


async def use_class(raft):
    return await raft.call(Counter.add, "one")


async def use_kit(raft):
    async with kit.connect(URL) as shared, shared.lock("door"):
        return await shared.counter("visits").add(1)


async def use_sql(raft):
    def insert():
        engine = sqlalchemy.create_engine(URL)
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE IF NOT EXISTS visits (id INTEGER PRIMARY KEY)")
            row_id = connection.exec_driver_sql("INSERT INTO visits DEFAULT VALUES").lastrowid
        engine.dispose()
        return row_id

    return await asyncio.to_thread(insert)


async def use_status_page(raft):
    def fetch():
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{HTTP_ADDR}/") as reply:
            return reply.headers.get_content_type()

    return await asyncio.to_thread(fetch)


new_store, use = {
    "class": (Counter, use_class),
    "kit": (kit.SharedState, use_kit),
    "sql": (lambda: kit.SqliteStore("data.db"), use_sql),
    "page": (Counter, use_status_page),
}[SCENARIO]


async def main(raft):
    print(await use(raft))
    await raft.close()


# This format fails unless the package recognizes its own records, and adds these fields to them.
handler = logging.StreamHandler()
handler.setFormatter(logging.Formatter("%(node_id)s %(term)s %(message)s"))
logging.getLogger("raftify").addHandler(handler)
logging.getLogger("raftify").setLevel(logging.INFO)

config = Config(log_dir="data", request_timeout=120, changed_code="refuse")
raftify_ffi.run(new_store(), nodes={1: ADDR}, node_id=1, config=config, main=main, http=HTTP_ADDR)
