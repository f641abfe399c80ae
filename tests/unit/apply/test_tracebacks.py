"""The first unexpected exception from each place in a store is logged with its traceback."""

import asyncio
import json
import logging
from pathlib import Path

import pytest

from raftify_ffi import ApplyError, Overloaded, RaftServiceClient, Refused, Replicated, Table, command, query
from raftify_ffi._apply.exception_places import unexpected_place
from raftify_ffi._apply.traceback_log import INTERVAL_S, MAX_PER_INTERVAL, MAX_PLACES, TracebackLog
from raftify_ffi._ffi.logs import NodeLog
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli


class Shop(Replicated):
    coupons: dict[str, int]

    def __init__(self) -> None:
        self.coupons = {}

    @command
    def redeem(self, coupon: str) -> int:
        return self.coupons.pop(coupon)

    @command
    def reject(self, reason: str, is_expected: bool) -> None:
        raise (Refused if is_expected else ValueError)(reason)

    @command
    def parse(self, text: str, is_first: bool) -> None:
        if is_first:
            json.loads(text)
        json.loads(text)

    @command
    def drop(self, coupon: str) -> None:
        del self.coupons[coupon]  # raftify: ignore[exception]

    @command
    def take(self) -> int:
        return self.coupons.get("none")

    @query
    def peek(self) -> int:
        return self.coupons.get("none")

    @query
    def discount(self, coupon: str) -> int:
        return self.coupons[coupon]


def tracebacks(caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    return [record for record in caplog.records if record.exc_info and record.levelno >= logging.WARNING]


async def fail(call) -> ApplyError:
    with pytest.raises(ApplyError) as caught:
        await call
    return caught.value


async def test_each_place_in_a_command_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with one_node(tmp_path, Shop()) as raft:
        for number in range(5):
            await fail(raft.call(Shop.redeem, f"coupon {number}"))
            await fail(raft.call(Shop.reject, "sold out", True))
            await fail(raft.call(Shop.reject, "no\nforged\x1b[2J", False))
            await fail(raft.call(Shop.parse, "{", number == 0))

    missing, rejected, *parsed = tracebacks(caplog)
    assert "self.coupons.pop(coupon)" in missing.exc_text
    assert "Changes made before an exception remain" in missing.getMessage()
    assert f"KeyError: 'coupon 0' (in {__file__}:" in missing.getMessage()
    assert "ValueError: no\\nforged\\x1b[2J" in rejected.exc_text
    assert "\nforged" not in caplog.text and "\x1b[2J" not in caplog.text
    assert len(parsed) == 2, "both lines fail at the same line of the json module"


@pytest.mark.parametrize("is_local", [True, False])
async def test_a_query_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture, is_local: bool) -> None:
    async with one_node(tmp_path, Shop()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for coupon in "abc":
            await fail((raft if is_local else client).call(Shop.discount, coupon))

    (record,) = tracebacks(caplog)
    assert "a query raised KeyError: 'a'" in record.getMessage()
    assert "self.coupons[coupon]" in record.exc_text


async def test_a_wrong_result_names_its_method_and_only_a_command_was_applied(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with one_node(tmp_path, Shop()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            error = await fail(caller.call(Shop.take))
            assert error.committed and error.text.startswith("Shop.take was applied, but its return value (NoneType)")
            error = await fail(caller.call(Shop.peek))
            assert not error.committed and error.text.startswith("Shop.peek is a query, and its return value")

    take, peek = tracebacks(caplog)
    assert "(in Shop.take)" in take.getMessage() and "(in Shop.peek)" in peek.getMessage()


async def test_the_status_names_each_place_that_is_not_silenced_but_no_data(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with one_node(tmp_path, Shop()) as raft:
        for method in (Shop.drop, Shop.redeem, Shop.discount):
            await fail(raft.call(method, "secret"))
        await until(lambda: "a query raised" in (raft.status.store_notice or ""))
        status = raft.status

    assert status.store_alarm is None
    assert status.store_notice.startswith(f"warning: a command raised KeyError in {__file__}:")
    assert status.store_notice.count("KeyError") == len(tracebacks(caplog)) == 2
    assert "secret" not in status.store_notice
    assert "`# raftify: ignore[exception]`" in caplog.text


async def test_health_passes_and_prints_one_line_however_long_the_notice_is(tmp_path: Path) -> None:
    async with one_node(tmp_path, Shop()) as raft:
        for method in (Shop.redeem, Shop.discount):
            await fail(raft.call(method, "unknown"))
        await until(lambda: "a query raised" in (raft.status.store_notice or ""))
        arguments = ("health", raft.status.addr, "--output=table", f"--timeout={TIMEOUT}")
        done = await asyncio.to_thread(raftify_cli, tmp_path, *arguments)

        (line,) = done.stdout.splitlines()
        assert done.returncode == 0
        assert line.startswith("healthy: ") and line.endswith(f"; {raft.status.store_notice}")


def raised_in(file: str, error: Exception) -> Exception:
    with pytest.raises(type(error)) as caught:
        exec(compile("raise error", file, "exec"), {"__name__": "app", "error": error})
    return caught.value


def test_the_place_of_a_missing_row_is_not_in_the_standard_library() -> None:
    class Stock(Replicated):
        items: Table[str, int]

        def __init__(self) -> None:
            self.items = Table()

    with pytest.raises(KeyError) as caught:
        Stock().items.pop("none")  # inherited from a frozen module

    assert unexpected_place(caught.value).location == f"{__file__}:{caught.tb.tb_lineno}"


def test_a_place_above_the_rate_is_logged_later_and_the_total_is_limited(caplog: pytest.LogCaptureFixture) -> None:
    now = 0.0
    log = TracebackLog(NodeLog(1), lambda: now)
    errors = [raised_in(f"app{number}.py", ValueError(number)) for number in range(MAX_PLACES + 5)]

    for interval in (1, 2):
        for error in errors:
            log.report("a command", error)
        assert [record.exc_info[1] for record in tracebacks(caplog)] == errors[: interval * MAX_PER_INTERVAL]
        now += INTERVAL_S

    for error in errors:
        now += INTERVAL_S
        log.report("a command", error)
    assert len(tracebacks(caplog)) == MAX_PLACES


def test_overload_is_not_logged_and_a_failing_filter_is_ignored(caplog: pytest.LogCaptureFixture) -> None:
    TracebackLog(NodeLog(1)).report("a query", raised_in("app.py", Overloaded("busy", retryable=True)))
    assert not caplog.records

    logger = logging.Logger("broken")
    logger.addFilter(lambda record: 1 / 0)
    TracebackLog(NodeLog(1, logger)).report("a query", raised_in("app.py", ValueError()))
