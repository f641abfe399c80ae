"""A node blames its process for an error only on evidence from outside the command."""

import asyncio
import decimal
import signal
import sqlite3
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from decimal import Decimal
from functools import partial
from multiprocessing.pool import ThreadPool

import pytest

from raftify_ffi import (
    ApplyError,
    InvalidConfig,
    MachineFailed,
    Raft,
    RaftServiceClient,
    Refused,
    Replicated,
    command,
    query,
)
from support.harness import free_addrs, one_node, quick_config


def recurse(depth):
    return depth and recurse(depth - 1)


def parse_or_refuse():
    try:
        int("1" * 1000)
    except ValueError:
        raise Refused("not a number") from None


def raise_warning():
    raise UserWarning("the stock is low")


def warn_strictly():
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        warnings.warn("old", UserWarning, stacklevel=1)


def imitate_python():
    raise RuntimeError("can't start new thread")


def forbid_warnings():
    warnings.simplefilter("error", UserWarning)


ACTIONS = {
    "forbid warnings": forbid_warnings,
    "ignore other warnings": partial(warnings.simplefilter, "ignore", BytesWarning),
    "limit recursion": partial(sys.setrecursionlimit, 400),
    "limit digits": partial(sys.set_int_max_str_digits, 640),
    "warn": partial(warnings.warn, "old", UserWarning),
    "recurse": partial(recurse, 600),
    "recurse forever": partial(recurse, -1),
    "format": lambda: str(10**1000),
    "parse or refuse": parse_or_refuse,
    "signal": partial(signal.raise_signal, signal.SIGUSR2),
    "raise a warning": raise_warning,
    "warn strictly": warn_strictly,
    "imitate Python": imitate_python,
}


class Steps(Replicated):
    begun: int = 0
    finished: int = 0

    @command
    def run(self, actions: str) -> None:
        self.begun += 1
        for action in actions.split(", "):
            ACTIONS[action]()
        self.finished += 1

    @query
    def counts(self) -> tuple[int, int]:
        return self.begun, self.finished

    @command
    def divide(self) -> Decimal:
        return Decimal(2) / 3

    @query
    def divide_and_lower_precision(self) -> Decimal:
        result = Decimal(2) / 3
        decimal.getcontext().prec = 1
        return result


class Calling:
    """A store that calls one function for every command and query."""

    def __init__(self, function):
        self.apply = self.query = lambda data: function()

    def snapshot(self):
        return b"empty"

    def restore(self, snapshot):
        pass


# ---- the decimal context


async def test_a_class_keeps_the_decimal_context_of_its_start(tmp_path):
    with decimal.localcontext(decimal.Context(prec=5)) as host:
        async with one_node(tmp_path, Steps()) as raft, RaftServiceClient.connect(raft.addr) as client:
            host.prec = 2
            host.rounding = decimal.ROUND_DOWN
            for caller in (raft, client) * 3:  # a repeated query runs on the event loop
                assert await caller.call(Steps.divide_and_lower_precision) == Decimal("0.66667")
                assert await caller.call(Steps.divide) == Decimal("0.66667")
        assert host.prec == 2


def divide():
    return str(Decimal(2) / 3).encode()


async def divide_later():
    await asyncio.sleep(0)
    return divide()


@pytest.mark.parametrize("function", [divide, divide_later])
def test_a_store_on_a_blocking_node_keeps_the_decimal_context_of_its_start(tmp_path, function):
    with (
        decimal.localcontext(decimal.Context(prec=5)) as host,
        Raft.build_blocking(1, "127.0.0.1:0", Calling(function), quick_config(tmp_path)) as raft,
    ):
        host.traps[decimal.Inexact] = True
        assert raft.propose(b"x") == raft.query(b"x") == b"0.66667"


# ---- global settings and signal handlers


@contextmanager
def changed(read, write, value):
    before = read()
    write(value)
    try:
        yield
    finally:
        write(before)


@contextmanager
def warnings_as_errors(module=""):
    with warnings.catch_warnings():
        warnings.filterwarnings("error", category=UserWarning, module=module)
        yield


def handling(handler, number=signal.SIGUSR2):
    return changed(partial(signal.getsignal, number), partial(signal.signal, number), handler)


def raising_handler(number, frame):
    raise ValueError("shut down")


def one_shot_handler(*arguments):
    signal.signal(signal.SIGUSR2, signal.SIG_IGN)
    raise Refused("shut down")


def deleting_handler(number, frame):
    del number, frame
    raise TimeoutError


low_recursion_limit = partial(changed, sys.getrecursionlimit, sys.setrecursionlimit, 400)
high_recursion_limit = partial(changed, sys.getrecursionlimit, sys.setrecursionlimit, 4000)
few_digits = partial(changed, sys.get_int_max_str_digits, sys.set_int_max_str_digits, 640)


@pytest.mark.filterwarnings("ignore:old")
@pytest.mark.parametrize(
    ("action", "change", "remedy"),
    [
        ("warn", warnings_as_errors, "warnings into errors"),
        ("warn", partial(warnings_as_errors, __name__), "warnings into errors"),
        ("ignore other warnings, warn", warnings_as_errors, "warnings into errors"),
        ("recurse", low_recursion_limit, "lowering the recursion limit"),
        ("format", few_digits, "an integer's digits"),
        ("parse or refuse", few_digits, "an integer's digits"),
        ("signal", partial(handling, raising_handler), "add_signal_handler"),
        ("signal", partial(handling, one_shot_handler), "add_signal_handler"),
        ("signal", partial(handling, deleting_handler), "add_signal_handler"),
    ],
)
async def test_a_command_that_the_host_breaks_is_applied_whole_after_a_restart(tmp_path, action, change, remedy):
    (addr,) = free_addrs(1)
    async with one_node(tmp_path, Steps(), addr=addr, shutdown_snapshot_timeout=60) as raft:
        with change(), pytest.raises(MachineFailed, match=remedy):
            await raft.call(Steps.run, action)

    with handling(signal.SIG_IGN):
        async with one_node(tmp_path, Steps(), addr=addr) as raft:
            assert await raft.call(Steps.counts) == (1, 1)


@pytest.mark.parametrize(
    ("action", "setting"), [("warn", warnings_as_errors), ("recurse", low_recursion_limit), ("format", few_digits)]
)
async def test_a_setting_from_before_the_start_rejects_a_command_and_its_replay(tmp_path, action, setting):
    (addr,) = free_addrs(1)
    with setting():
        for starts in (1, 2):
            async with one_node(tmp_path, Steps(), addr=addr, shutdown_snapshot_timeout=0) as raft:
                with pytest.raises(ApplyError):
                    await raft.call(Steps.run, action)
                assert await raft.call(Steps.counts) == (starts, 0)


@pytest.mark.parametrize(
    ("action", "change"),
    [
        ("raise a warning", warnings_as_errors),
        ("forbid warnings, warn", warnings_as_errors),
        ("warn strictly", few_digits),
        ("recurse forever", high_recursion_limit),
        ("imitate Python", partial(handling, raising_handler)),
    ],
)
async def test_an_error_that_every_node_has_stays_an_outcome(tmp_path, action, change):
    async with one_node(tmp_path, Steps()) as raft:
        with change(), pytest.raises(ApplyError):
            await raft.call(Steps.run, action)
        assert await raft.call(Steps.counts) == (1, 0)


@contextmanager
def lenient_settings():
    many_digits = changed(sys.get_int_max_str_digits, sys.set_int_max_str_digits, 0)
    with warnings.catch_warnings(), high_recursion_limit(), many_digits:
        warnings.simplefilter("ignore", UserWarning)
        yield


@pytest.mark.parametrize(
    ("change", "action"), [("forbid warnings", "warn"), ("limit recursion", "recurse"), ("limit digits", "format")]
)
async def test_a_setting_that_a_command_changes_rejects_commands_and_their_replay(tmp_path, change, action):
    """The second node shares the process, so it finds the setting changed already."""

    def node(addr):
        return one_node(tmp_path / addr, Steps(), addr=addr, shutdown_snapshot_timeout=0)

    addrs = free_addrs(2)
    for starts in (1, 2):
        with lenient_settings():
            async with node(addrs[0]) as first, node(addrs[1]) as second:
                for raft in (first, second):
                    with pytest.raises(ApplyError):
                        await raft.call(Steps.run, f"{change}, {action}")
                    with pytest.raises(ApplyError):
                        await raft.call(Steps.run, action)
                    assert await raft.call(Steps.counts) == (2 * starts, 0)


async def test_a_setting_that_a_command_changes_on_a_thread_rejects_it(tmp_path):
    async def warn():
        await asyncio.to_thread(forbid_warnings)
        ACTIONS["warn"]()

    with lenient_settings():
        async with one_node(tmp_path, Calling(warn)) as raft:
            with pytest.raises(ApplyError, match="UserWarning"):
                await raft.propose(b"x")


async def test_a_new_filter_for_another_module_does_not_stop_the_node(tmp_path):
    with lenient_settings():
        async with one_node(tmp_path, Calling(warn_strictly)) as raft:
            with warnings_as_errors("another_library"), pytest.raises(ApplyError):
                await raft.propose(b"x")


async def test_an_old_filter_for_another_module_does_not_hide_a_fault(tmp_path):
    with lenient_settings(), warnings_as_errors("another_library"):
        async with one_node(tmp_path, Calling(ACTIONS["warn"])) as raft:
            with warnings_as_errors(), pytest.raises(MachineFailed, match="warnings into errors"):
                await raft.propose(b"x")


async def test_a_setting_that_a_restore_changes_rejects_a_command(tmp_path):
    (addr,) = free_addrs(1)
    async with one_node(tmp_path, Calling(bytes), addr=addr) as raft:
        await raft.propose(b"x")
        await raft.snapshot()

    store = Calling(ACTIONS["warn"])
    store.restore = lambda snapshot: forbid_warnings()
    with lenient_settings():
        async with one_node(tmp_path, store, addr=addr) as raft:
            with pytest.raises(ApplyError, match="UserWarning"):
                await raft.propose(b"x")


def test_a_signal_that_the_program_is_still_handling_is_no_fault(tmp_path):
    async def reject():
        async with one_node(tmp_path, Steps()) as raft:
            with pytest.raises(ApplyError):
                await raft.call(Steps.run, "raise a warning")

    with handling(raising_handler), closing(asyncio.new_event_loop()) as loop:
        try:
            signal.raise_signal(signal.SIGUSR2)
        except ValueError:
            loop.run_until_complete(reject())
        else:
            pytest.fail("the handler did not run")


# ---- threads


def assert_stops_blocking_node(directory, function, remedy):
    with Raft.build_blocking(1, "127.0.0.1:0", Calling(function), quick_config(directory)) as raft:
        with pytest.raises(MachineFailed, match=remedy):
            raft.propose(b"x")
        with pytest.raises(MachineFailed):
            raft.wait()


def test_a_connection_of_another_thread_stops_the_node(tmp_path):
    with closing(sqlite3.connect(":memory:")) as db:
        assert_stops_blocking_node(tmp_path, db.commit, "check_same_thread=False")


def use_closed_connection():
    db = sqlite3.connect(":memory:")
    db.close()
    db.commit()


def use_closed_executor():
    executor = ThreadPoolExecutor()
    executor.shutdown()
    asyncio.get_running_loop().run_in_executor(executor, int)


def use_closed_pool():
    pool = ThreadPool(1)
    pool.close()
    pool.join()
    pool.apply(int)


@pytest.mark.parametrize("function", [use_closed_connection, use_closed_executor, use_closed_pool])
async def test_what_the_store_has_closed_rejects_a_command_and_its_replay(tmp_path, function):
    (addr,) = free_addrs(1)
    for _ in range(2):
        async with one_node(tmp_path, Calling(function), addr=addr, shutdown_snapshot_timeout=0) as raft:
            with pytest.raises(ApplyError, match=r"closed database|after shutdown|not running"):
                await raft.propose(b"x")


@pytest.mark.parametrize("closed_by", ["loop", "owner"])
async def test_a_default_executor_that_has_shut_down_stops_the_node(tmp_path, closed_by):
    loop = asyncio.get_running_loop()
    executor = ThreadPoolExecutor()
    loop.set_default_executor(executor)

    async with one_node(tmp_path, Calling(refusing(partial(loop.run_in_executor, None, bytes)))) as raft:
        if closed_by == "loop":
            await loop.shutdown_default_executor()
        else:
            executor.shutdown()
        with pytest.raises(MachineFailed, match="close the node before"):
            await raft.propose(b"x")


def test_a_hidden_default_executor_is_distinguished_from_the_stores_executor(tmp_path):
    default, own = ThreadPoolExecutor(), ThreadPoolExecutor()
    own.shutdown()

    class LikeUvloop(asyncio.SelectorEventLoop):
        def run_in_executor(self, executor, function, *arguments):
            return super().run_in_executor(executor or default, function, *arguments)

    async def propose():
        store = Calling(partial(asyncio.to_thread, own.submit, int))
        async with one_node(tmp_path, store) as raft:
            with pytest.raises(ApplyError, match="after shutdown"):
                await raft.propose(b"x")

            default.shutdown()
            with pytest.raises(MachineFailed, match="close the node before"):
                await raft.propose(b"x")

    with default, closing(LikeUvloop()) as loop:
        loop.run_until_complete(propose())


def test_a_future_of_another_event_loop_stops_the_node(tmp_path):
    with closing(asyncio.new_event_loop()) as other:
        assert_stops_blocking_node(tmp_path, other.create_future, "the node's event loop")


def test_a_call_that_needs_the_main_thread_stops_the_node(tmp_path):
    assert_stops_blocking_node(tmp_path, partial(signal.signal, signal.SIGUSR2, signal.SIG_IGN), "out of the store")


def test_a_durable_store_with_a_connection_of_another_thread_is_told_the_remedy(tmp_path):
    with closing(sqlite3.connect(":memory:")) as db:
        store = Calling(bytes)
        store.applied_index = lambda: db.execute("SELECT 0").fetchone()[0]
        with pytest.raises(InvalidConfig, match="check_same_thread=False"):
            Raft.build_blocking(1, "127.0.0.1:0", store, quick_config(tmp_path))


# ---- the manual's cure for a command that stops every node


def refusing(function):
    def apply():
        try:
            return function()
        except Exception:
            raise Refused("not possible") from None

    return apply


def open_missing_file():
    open("", "rb").close()


def use_wrong_thread():
    with closing(sqlite3.connect(":memory:")) as db, ThreadPoolExecutor() as executor:
        executor.submit(db.commit).result()


def wrap_wrong_thread():
    try:
        use_wrong_thread()
    except sqlite3.Error as error:
        raise LookupError("the database has failed") from error


def use_closed_loop():
    loop = asyncio.new_event_loop()
    loop.close()
    loop.call_soon(int)


def run_out_of_threads():
    with changed(threading.stack_size, threading.stack_size, 1 << 60):
        threading.Thread().start()


def lose_workers():
    with ThreadPoolExecutor(initializer=sys.exit) as executor:
        executor.submit(int).result()


def exceed_own_time_limit():
    with handling(raising_handler, signal.SIGVTALRM):
        signal.raise_signal(signal.SIGVTALRM)


@pytest.mark.parametrize(
    "function",
    [
        open_missing_file,
        use_wrong_thread,
        wrap_wrong_thread,
        use_closed_loop,
        exceed_own_time_limit,
    ],
)
async def test_a_release_that_refuses_the_command_starts_a_node_that_it_has_stopped(tmp_path, function):
    (addr,) = free_addrs(1)
    async with one_node(tmp_path, Calling(function), addr=addr) as raft:
        with pytest.raises(MachineFailed):
            await raft.propose(b"x")

    async with one_node(tmp_path, Calling(refusing(function)), addr=addr) as raft:
        with pytest.raises(Refused, match="not possible"):
            await raft.propose(b"x")


@pytest.mark.parametrize("function", [run_out_of_threads, lose_workers])
async def test_a_lack_of_threads_or_workers_is_refused_only_after_the_except_block(tmp_path, function):
    def cured():
        with suppress(RuntimeError):
            return function()
        raise Refused("not possible")

    (addr,) = free_addrs(1)
    async with one_node(tmp_path, Calling(refusing(function)), addr=addr) as raft:
        with pytest.raises(MachineFailed, match="after the except block"):
            await raft.propose(b"x")

    async with one_node(tmp_path, Calling(cured), addr=addr) as raft:
        with pytest.raises(Refused, match="not possible"):
            await raft.propose(b"x")


def test_only_a_refusal_hides_a_fault(tmp_path):
    def library_call():
        try:
            use_wrong_thread()
        except sqlite3.Error:
            raise LookupError("the database has failed") from None

    assert_stops_blocking_node(tmp_path, library_call, "check_same_thread=False")


# ---- snapshots after a rejection that the host may have caused


def warn_after_a_change():
    forbid_warnings()
    ACTIONS["warn"]()


@pytest.mark.parametrize(
    "failure",
    [
        use_closed_connection,
        refusing(use_closed_executor),
        refusing(use_closed_loop),
        refusing(exceed_own_time_limit),
        warn_after_a_change,
    ],
)
async def test_the_final_snapshot_does_not_lose_a_write_that_a_replay_has_rejected(tmp_path, monkeypatch, failure):
    node = partial(one_node, tmp_path, addr=free_addrs(1)[0])
    monkeypatch.setitem(ACTIONS, "write", int)
    async with node(Steps(), shutdown_snapshot_timeout=0) as raft:
        await raft.call(Steps.run, "write")

    for action, finished in ((failure, 0), (int, 1)):
        monkeypatch.setitem(ACTIONS, "write", action)
        with lenient_settings():
            # With this tick, the snapshot's delay outlasts the test.
            async with node(Steps(), shutdown_snapshot_timeout=60, tick_interval=2) as raft:
                assert await raft.call(Steps.counts) == (1, finished)


async def test_a_single_node_keeps_the_rejection_that_it_has_reported(tmp_path, monkeypatch):
    node = partial(one_node, tmp_path, addr=free_addrs(1)[0], shutdown_snapshot_timeout=60)
    monkeypatch.setitem(ACTIONS, "write", use_closed_connection)
    async with node(Steps()) as raft:
        with pytest.raises(ApplyError):
            await raft.call(Steps.run, "write")

    monkeypatch.setitem(ACTIONS, "write", int)
    async with node(Steps()) as raft:
        assert await raft.call(Steps.counts) == (1, 0)


async def test_the_final_snapshot_is_taken_once_the_delay_has_passed(tmp_path, monkeypatch):
    monkeypatch.setitem(ACTIONS, "write", use_closed_connection)
    node = partial(one_node, tmp_path, addr=free_addrs(1)[0])
    async with node(Steps(), shutdown_snapshot_timeout=0) as raft:
        with pytest.raises(ApplyError):
            await raft.call(Steps.run, "write")

    async with node(Steps(), shutdown_snapshot_timeout=60) as raft:
        assert await raft.call(Steps.counts) == (1, 0)
        delayed = await raft.snapshot()
        await raft.call(Steps.divide)
    assert raft.status.snapshot_index > delayed.index
