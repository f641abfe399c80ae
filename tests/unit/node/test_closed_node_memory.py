"""A node that was closed and dropped frees its state without a garbage collection."""

import gc
import weakref

import pytest

from raftify_ffi import Raft, Replicated, Table, command, kit, query
from support.harness import quick_config
from support.polling import eventually, until
from support.state_machines.stores import KeyValue


class Notes(Replicated):
    tags: set[str]
    texts: Table[str, str]

    def __init__(self) -> None:
        self.tags = set()
        self.texts = Table()

    @command
    def add(self, text: str) -> None:
        self.tags.add(text)
        self.texts[text] = text

    @query
    def count(self) -> int:
        return len(self.texts)


class Shop(kit.SharedState):
    notes: Notes

    def __init__(self) -> None:
        super().__init__()
        self.notes = Notes()

    @command
    def limit(self, prefix: str) -> None:
        self._quotas.set_prefix_quota(prefix, 1_000_000)
        self.notes.add(prefix)


@pytest.fixture(autouse=True)
def _without_collector():
    gc.disable()
    yield
    gc.enable()


def write(cluster, kind):
    return cluster.call(Notes.add, "a") if kind is Notes else cluster.propose(b"a=1")


def references_to(store):
    return [weakref.ref(one) for one in ([store, store.tags] if isinstance(store, Notes) else [store])]


@pytest.mark.parametrize("kind", [Notes, KeyValue])
def test_a_blocking_node_frees_its_state(tmp_path, kind):
    with Raft.build_blocking(1, "127.0.0.1:0", kind(), quick_config(tmp_path)) as raft:
        write(raft, kind)
        raft.snapshot()
        references = raft.read(references_to)

    del raft
    eventually("the state is freed", lambda: all(reference() is None for reference in references))


@pytest.mark.parametrize("kind", [Notes, KeyValue])
async def test_an_async_node_keeps_its_state_until_it_is_dropped(tmp_path, kind):
    async with Raft.build(1, "127.0.0.1:0", kind(), quick_config(tmp_path)) as raft:
        await write(raft, kind)
    references = references_to(raft.store)

    del raft
    await until(lambda: all(reference() is None for reference in references))


def references_to_parts(state):
    parts = [one for one in vars(state).values() if isinstance(one, Replicated)]
    assert parts
    return [weakref.ref(one) for one in (state, *parts)]


async def test_a_measured_and_hashed_state_frees_its_parts(tmp_path):
    async with Raft.build(1, "127.0.0.1:0", Shop(), quick_config(tmp_path, state_quota="100MB")) as raft:
        await raft.call(Shop.limit, "app")
        await raft.verify()
    references = references_to_parts(raft.store)

    del raft
    await until(lambda: all(reference() is None for reference in references))


def test_a_state_that_the_application_keeps_is_unchanged(tmp_path):
    notes = Notes()
    with Raft.build_blocking(1, "127.0.0.1:0", notes, quick_config(tmp_path)) as raft:
        write(raft, Notes)

    del raft
    assert (notes.tags, dict(notes.texts)) == ({"a"}, {"a": "a"})
