"""A mistake in a class gets a message that leads to the fix."""

import asyncio
import functools
import itertools
import threading
from collections import deque
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidConfig, Raft, Replicated, SnapshotFailed, Table, Timed, command
from support.harness import one_node
from support.polling import until
from support.replicated.checked_replica import CheckedReplica
from support.replicated.replica import Replica


def traced(function: Any) -> Any:
    @functools.wraps(function)
    def wrapper(*arguments: Any) -> Any:
        return function(*arguments)

    return wrapper


async def coroutine(self: Any, name: str) -> None: ...


async def async_generator(self: Any, name: str) -> Any:
    yield


def generator(self: Any, name: str) -> Any:
    yield


async def silenced(self: Any, name: str) -> None: ...  # raftify: ignore[handler]


def regular(self: Any, name: str) -> None: ...


@pytest.mark.parametrize("is_part", [False, True])
@pytest.mark.parametrize(
    ("handler", "mistake"),
    [
        (coroutine, "async"),
        (traced(coroutine), "async"),
        (async_generator, "async"),
        (generator, "a generator"),
        (silenced, None),
        (regular, None),
        (traced(regular), None),
    ],
)
def test_an_alarm_handler_that_never_runs_gets_one_warning(handler: Any, mistake: str | None, is_part: bool) -> None:
    class Offer(Timed):
        on_alarm = handler

    class Shop(Replicated):
        offer: Offer

        def __init__(self) -> None:
            self.offer = Offer()

    replica = CheckedReplica(Shop if is_part else Offer)
    replica.check_handlers()

    if mistake is None:
        assert not replica.warnings()
    else:
        (message,) = replica.warnings()
        assert message.startswith(f"{__file__}:") and f"is {mistake}, so it never runs" in message


def test_a_counter_is_told_to_become_a_field() -> None:
    class Undeclared(Replicated):
        def __init__(self) -> None:
            self.ids = itertools.count()

    with pytest.raises(InvalidConfig, match="must be a declared field to be replicated, such as `next_id: int`"):
        Raft.build(1, "127.0.0.1:0", Undeclared())

    with pytest.raises(TypeError, match="such as `next_id: int` for a counter"):

        class Declared(Replicated):
            ids: itertools.count


class Basket(Replicated):
    rows: Table[int, int]

    def __init__(self) -> None:
        self.count = 0


class Shop(Replicated):
    @command
    def open_basket(self) -> None:
        Basket()


def test_the_advice_in_the_outcome_of_a_command_is_that_of_earlier_releases() -> None:
    with pytest.raises(AttributeError, match="such as `next_id: int` for a counter"):
        Basket()

    with pytest.raises(AttributeError) as caught:
        Replica(Shop, format=7).call(Shop.open_basket)
    assert str(caught.value) == (
        "Basket.count is set but not declared; add `count: <type>` to Basket. Keep what is not replicated state, such "
        "as a logger, at module level or in a ClassVar"
    )


class Hotel(Replicated):
    cents: dict[str, int]

    def __init__(self) -> None:
        self.cents = {}

    @command
    def book(self, guest: str, is_rounded: bool) -> None:
        self.cents[guest] = 7204 if is_rounded else 7204.5


async def test_the_status_names_an_invalid_field_until_a_snapshot_succeeds(tmp_path: Path) -> None:
    async with one_node(tmp_path, Hotel()) as raft:
        await raft.call(Hotel.book, "ann", False)
        with pytest.raises(SnapshotFailed):
            await raft.snapshot()
        notice = await until(lambda: raft.status.store_notice)
        assert "Hotel.cents holds an invalid value" in notice
        assert "7204" not in notice and "ann" not in notice, "the monitoring port shows it"
        assert raft.status.store_alarm is None

        await raft.call(Hotel.book, "ann", True)
        await raft.snapshot()
        await until(lambda: raft.status.store_notice is None)


@pytest.mark.parametrize("lock", [threading.Lock, threading.RLock, asyncio.Lock])
def test_the_error_for_a_lock_advises_removing_it(lock: Any) -> None:
    class Bank(Replicated):
        def __init__(self) -> None:
            self._lock = lock()

    with pytest.raises(InvalidConfig, match=r"Bank\._lock is a lock, .* remove it"):
        Raft.build(1, "127.0.0.1:0", Bank())


def test_the_error_for_an_invalid_initial_value_points_to_init() -> None:
    class Jobs(Replicated):
        pending: list[int]

        def __init__(self) -> None:
            self.pending = deque()  # type: ignore[assignment]

    with pytest.raises(InvalidConfig, match="deque is unsupported; change the value that __init__ sets"):
        Raft.build(1, "127.0.0.1:0", Jobs())
