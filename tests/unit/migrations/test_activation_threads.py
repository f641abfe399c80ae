"""What other threads change during an activation's method counts, and what they read does not (S49, activations)."""

import random
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import TOUCHED_FIELDS_FORMAT
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica

SHOP = """
import functools, msgspec
@dataclass
class Item:
    price: int
    @functools.cached_property
    def doubled(self): return self.price * 2
class Tag(msgspec.Struct):
    text: str
class Shelf(Replicated):
    counts: list[int]
    level: int = 0
    def __init__(self): self.counts = [1]
class Base(Replicated):
    total: int = 0
    items: dict[int, Item]
    tags: list[Tag]
    shelves: dict[int, Shelf]
    spare: Shelf
    left: list[list[int]]
    right: list[list[int]]
    def __init__(self):
        self.items, self.tags, self.shelves, self.spare = {1: Item(1)}, [Tag("a")], {1: Shelf()}, Shelf()
        self.left, self.right = [[1]], [[1]]
class Old(Base, name="Shop"):
    pass
class New(Base, name="Shop", version=2):
    @on_activation(2)
    def begin(self): method(self)
"""
#: Each statement makes one field invalid.
INVALID = {
    "items": "s.items[2] = Item(0.5)",
    "tags": "s.tags.append(Tag(5))",
    "shelves": "s.shelves[1].counts.append('x')",
    "spare": "s.spare.counts.append('x')",
    "right": "s.right.append('x')",
}
READS = [
    *(
        "s.items",
        "s.items[1].doubled",
        "vars(s.items[1])",
        "s.tags[0].text",
        "s.shelves[1].counts[0]",
        "s.spare.counts",
    ),
    *("s.right[0]", "s.left", "repr(vars(s))", "vars(s.shelves[1])", "s.total", "Shelf().counts"),
]
VALID_WRITES = [
    *("s.total = 1", "s.items[1].price = 2", "s.tags[0].text = 'b'", "s.shelves[1].counts.append(2)"),
    *("s.spare.level = 2", "s.left[0].append(2)"),
]
INVALID_WRITES = [
    *INVALID.values(),
    *("s.total = 'x'", "s.items[1].price = 'x'", "s.items[1].stray = 1", "s.tags[0].text = 1"),
    *("s.shelves[1].level = 'x'", "del s.shelves[1].counts", "s.left[0][0] = 'x'"),
]


def contents(state: Any) -> str:
    shelves = [(shelf.counts, shelf.level) for shelf in (*state.shelves.values(), state.spare)]
    return repr([state.total, state.items, state.tags, state.left, state.right, shelves])


async def activate(module: Any, before: list[str], steps: list[tuple[str, str]]) -> tuple[str, str]:
    """Runs each step on the method's thread or on another. Returns the activation's error, and the state afterwards."""
    replica = Replica(module.Old, format=TOUCHED_FIELDS_FORMAT)
    snapshot = await replica.snapshot()
    replica.machine = DeterministicMachine(module.New())
    replica.machine.restore(snapshot)

    def run(statement: str) -> None:
        exec(statement, vars(module) | {"s": replica.state})

    def method(_: object) -> None:
        for thread, statement in steps:
            if thread == "method":
                run(statement)
            else:
                pool.submit(run, statement).result()

    for statement in before:
        run(statement)
    module.method, old_contents = method, contents(replica.state)
    try:
        with ThreadPoolExecutor(1) as pool:
            await replica.upgrade(2)
    except TypeError as error:
        assert contents(replica.state) == old_contents
        return str(error), old_contents
    return "", contents(replica.state)


@pytest.mark.parametrize("read", READS)
async def test_a_thread_that_reads_an_invalid_field_does_not_fail_the_activation(load: Load, read: str) -> None:
    error, _ = await activate(load(SHOP), list(INVALID.values()), [("other", read), ("method", "s.total = 1")])
    assert not error


@pytest.mark.parametrize("write", INVALID_WRITES)
async def test_a_worker_threads_invalid_write_fails_the_activation_and_is_undone(load: Load, write: str) -> None:
    error, _ = await activate(load(SHOP), [], [("other", write)])
    assert "stays active" in error


async def test_a_field_that_the_method_uses_is_checked_even_if_another_thread_read_it_first(load: Load) -> None:
    error, _ = await activate(load(SHOP), [INVALID["items"]], [("other", "s.items"), ("method", "s.items")])
    assert "stays active" in error


@pytest.mark.parametrize("thread", ["method", "other"])
async def test_reading_a_field_that_shares_a_changed_object_changes_no_outcome(load: Load, thread: str) -> None:
    module, before = load(SHOP), ["s.right[0] = s.left[0]", INVALID["right"]]
    write = (thread, "s.left[0].append(2)")
    assert await activate(module, before, [("other", "s.right"), write]) == await activate(module, before, [write])


@pytest.mark.parametrize("seed", range(3))
async def test_generated_reads_change_no_outcome(load: Load, seed: int) -> None:
    module, draw = load(SHOP), random.Random(seed)
    for _ in range(10):
        before = draw.sample([*INVALID.values(), "s.right[0] = s.left[0]"], draw.randrange(4))
        statements = draw.sample([*VALID_WRITES, *VALID_WRITES, *INVALID.values(), *READS], draw.randrange(4))
        steps = [(draw.choice(["method", "other"]), statement) for statement in statements]

        with_reads = steps.copy()
        for read in draw.sample(READS, 4):
            with_reads.insert(draw.randint(0, len(with_reads)), ("other", read))
        assert await activate(module, before, with_reads) == await activate(module, before, steps), (before, with_reads)
