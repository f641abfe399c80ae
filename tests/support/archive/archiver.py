"""Helpers that the `test_archiver.py` files share."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftify_ffi import StorageError
from raftify_ffi._archive.archiver import Archiver
from raftify_ffi._archive.catalog import Catalog
from raftify_ffi._archive.directory import Directory
from raftify_ffi._ffi.chunks import read_chunks
from raftify_ffi._util.cancel_scope import cancel_all
from support.polling import TIMEOUT


class Unreliable(Directory):
    """A directory that fails to store the keys that contain `rejected`."""

    rejected: str | None = None

    def put(self, key, pieces, size):
        if self.rejected is not None and self.rejected in key:
            raise StorageError("the destination is down")
        super().put(key, pieces, size)


@pytest.fixture
def destination(tmp_path):
    return Unreliable(tmp_path / "archive")


@pytest.fixture
def catalog(destination):
    return Catalog(destination)


@asynccontextmanager
async def archiving(addrs, destination, **options):
    """Runs an archiver, and ends it like a kill."""
    archiver = Archiver(list(addrs), destination, **{"interval": 0.02, "idle_interval": 3600, **options})
    archiver.task = asyncio.create_task(archiver.run())
    try:
        yield archiver
    finally:
        if archiver.task.done():
            archiver.task.result()
        await cancel_all([archiver.task])


async def archived(archiver, raft):
    """Waits until everything that the node has applied can be restored."""
    index = raft.status.applied_index
    await asyncio.wait_for(archiver.catch_up(), TIMEOUT)
    assert archiver.archived_index >= index


async def write(target, name, count=3):
    commands = [f"{name}{number}=x".encode() for number in range(count)]
    for one in commands:
        await target.propose(one)
    return commands


def commands_in(catalog, period=None):
    """Returns the commands after a period's first base. It fails if an object is missing or damaged."""
    extent = catalog.extent(period or catalog.periods()[-1])
    after = extent.bases[0].index
    objects = map(catalog.read_chunk, catalog.chain(extent.period, after, extent.last_index))
    entries = {entry.index: entry for data in objects for chunk in read_chunks(data) for entry in chunk.entries()}
    return [entry.data for entry in entries.values() if entry.kind == "command" and entry.index > after]


def reasons(catalog):
    return [period.reason for period in catalog.periods()]
