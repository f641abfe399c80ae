"""Property tests for SQL scripts, cron lines and durations: any input is parsed correctly or raises `InvalidArgument`."""

import math
import sys
from contextlib import suppress
from datetime import timedelta
from fractions import Fraction
from typing import Any

import click
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftify_ffi import InvalidArgument
from raftify_ffi._ffi.timeouts import milliseconds
from raftify_ffi._sql import syntax
from raftify_ffi._sql.client import calls
from raftify_ffi._sql.client.scripts import statements_of
from raftify_ffi.cli._options import Seconds
from raftify_ffi.kit._common.values import seconds_of, time_of
from raftify_ffi.kit._queues.cron import times_of
from raftify_ffi.kit._queues.schedule import next_time
from raftify_ffi.kit._queues.state import Queues
from support.kit.clock import later
from support.kit.parser_properties import DAY, any_text, effect_of, made_of, repeatable, utc

# ---- SQL scripts -------------------------------------------------------------------------------------------------------


@repeatable
@given(
    made_of(
        *["INSERT INTO t VALUES (1);", "INSERT INTO log VALUES (';')", "SELECT 1", ";"] * 3,
        *["CREATE TRIGGER x AFTER INSERT ON t BEGIN DELETE FROM log;", " END", " END;"] * 2,
        *["'", '"', "`", "[", "]", "-", "--", "/", "/* ", "*/", "\n", " "],
    )
)
def test_a_malformed_script_fails_where_it_fails_in_sqlite3(script: str) -> None:
    assert effect_of(statements_of(script)) == effect_of(script)


@pytest.mark.parametrize(("encoding", "reason"), [("latin-1", "line 2 .* UTF-8"), ("utf-16-le", "line 1 .* NUL")])
def test_a_script_in_another_encoding_is_rejected_with_its_line(encoding: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        statements_of("SELECT 1;\nSELECT 'ü';".encode(encoding).decode(errors="surrogateescape"))


@pytest.mark.parametrize(
    ("start", "repeated"),
    [
        ("SELECT ", "[ "),
        ("SELECT ", "/* "),
        ("CREATE TRIGGER x AFTER INSERT ON t BEGIN ", "SELECT 1;"),
        ("INSERT INTO t", "    "),
        ("UPDATE changes", "(("),
    ],
)
def test_long_sql_does_not_hang_a_parser(start: str, repeated: str) -> None:
    """In quadratic time each of these would run for longer than a test may."""
    sql = start + repeated * 300_000 + "x"
    assert statements_of(sql) == [sql]
    assert syntax.is_write(sql) is not sql.startswith("SELECT")
    assert calls._may_batch.__wrapped__(sql) is sql.startswith(("INSERT", "UPDATE"))


# ---- cron lines --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("format", "dates"), [(1, []), (2, [utc(2060, 2, 29)])])
def test_a_cron_timer_whose_next_date_is_decades_away_is_kept(format: int, dates: list[float]) -> None:
    queues = Queues()
    queues.raft._format, queues.raft.now = format, utc(2032, 2, 28)
    assert queues.cron("leap sunday", times_of("0 0 29 2 */7"), "jobs", b"")
    later(queues, DAY + 1)
    assert queues.take("jobs", "worker", 10.0) is not None
    assert [timer.next for timer in queues.timers.values()] == dates


cron_word = made_of("*", "/", "-", ",", "0", "1", "7", "31", "9" * 5000, "mon", "feb", "²", "٣", "+", "_", max_size=4)


@repeatable
@given(st.one_of(any_text, st.lists(st.one_of(st.just("*"), cron_word), min_size=5, max_size=5).map(" ".join)))
def test_any_text_is_a_cron_line_that_fires_or_is_rejected(text: str) -> None:
    with suppress(InvalidArgument):
        assert next_time(times_of(text), utc(2090, 1, 1), format=2) is not None


# ---- durations ---------------------------------------------------------------------------------------------------------


UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}
any_number = st.one_of(st.floats(), st.integers(), st.sampled_from([sys.float_info.max, 10**400, -(10**400)]))
number_like = made_of(*"019.-+_e smhd", "inf", "nan", "e999", "9" * 400, "٣", "²", max_size=6)


@repeatable
@given(st.lists(st.tuples(st.decimals(0, 10_000, places=3), st.sampled_from(list(UNITS))), min_size=1, max_size=4))
def test_a_duration_is_the_sum_of_its_parts(parts: list[tuple[Any, str]]) -> None:
    expected = sum((timedelta(**{UNITS[unit]: float(number)}) for number, unit in parts), timedelta())
    text = " ".join(f"{number}{unit}" for number, unit in parts)
    assert seconds_of("ttl", text) == pytest.approx(expected.total_seconds(), rel=1e-12, abs=1e-5)
    assert seconds_of("ttl", expected) == expected.total_seconds()


@repeatable
@given(st.one_of(any_text, number_like, any_number, st.timedeltas(), st.none(), st.booleans(), st.binary()))
def test_any_value_is_a_positive_duration_or_is_rejected(span: Any) -> None:
    with suppress(InvalidArgument):
        assert 0 < time_of("ttl", span) < math.inf


def test_an_integer_that_is_too_long_to_print_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="ttl"):
        time_of("ttl", 10**5000)


@repeatable
@given(any_number)
@example(sys.float_info.max)
def test_any_number_is_a_timeout_in_milliseconds_or_is_rejected(timeout: float) -> None:
    if not timeout >= 0:
        with pytest.raises(InvalidArgument):
            milliseconds(timeout)
    elif timeout == math.inf:
        assert milliseconds(timeout) == milliseconds(None)
    else:
        assert milliseconds(timeout) == pytest.approx(min(math.ceil(Fraction(timeout) * 1000), 2**62), 1e-15, 1)


@repeatable
@given(st.one_of(any_text, number_like))
@example("1e308")
def test_any_timeout_on_the_command_line_is_usable_or_a_usage_error(text: str) -> None:
    with suppress(click.BadParameter):
        assert milliseconds(Seconds(min=0, min_open=True).convert(text, None, None)) != 0
