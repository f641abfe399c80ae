"""Property tests for SQL scripts, cron lines and durations: any input is parsed correctly or raises `InvalidArgument`."""

from __future__ import annotations

import math
import sqlite3
import sys
import time
from contextlib import closing, suppress
from datetime import datetime, timedelta, timezone
from fractions import Fraction
from typing import Any, NamedTuple

import click
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from kit_clock import later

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

repeatable = settings(
    derandomize=True, database=None, deadline=None, max_examples=200, suppress_health_check=list(HealthCheck)
)
#: Includes NUL and surrogates, which is how undecodable bytes arrive from the command line.
any_text = st.text(st.characters(exclude_categories=()))


def made_of(*pieces: str, max_size: int = 12) -> st.SearchStrategy[str]:
    return st.lists(st.sampled_from(pieces), max_size=max_size).map("".join)


# ---- SQL scripts -------------------------------------------------------------------------------------------------------

tricky = made_of(";", "'", '"', "`", "[", "]", "--", "/*", "*/", "*", "/", "\n", "\r", " ", "END", "ü", max_size=6)
literal = tricky.map(lambda text: "'" + text.replace("'", "''") + "'")
name = st.one_of(
    tricky.map(lambda text: '"n' + text.replace('"', '""') + '"'),
    tricky.map(lambda text: "`n" + text.replace("`", "``") + "`"),
    tricky.map(lambda text: "[n" + text.replace("]", "") + "]"),
)
gap = st.one_of(
    st.sampled_from([" ", "\n", "\r\n", "\t", "\f"]),
    tricky.map(lambda text: "--" + text.replace("\n", "") + "\n"),
    tricky.map(lambda text: "/*" + text.replace("/", "") + "*/"),
)
value = st.one_of(literal, st.sampled_from(["5-4/2", "1- -1", "x'3b'", "CASE WHEN 1 THEN 2 END"]))


@st.composite
def statement(draw: st.DrawFn) -> str:
    def insert(table: str) -> list[str]:
        return ["INSERT", "INTO", table, "SELECT", draw(value), *draw(st.sampled_from([[], ["AS", draw(name)]]))]

    words = insert("t")
    if draw(st.booleans()):
        body = [word for _ in range(draw(st.integers(1, 2))) for word in (*insert("log"), ";")]
        create = draw(st.sampled_from(["CREATE", "create", "EXPLAIN CREATE"]))
        end = draw(st.sampled_from(["END", "end"]))
        words = [create, "TRIGGER", "IF NOT EXISTS", draw(name), "AFTER INSERT ON t BEGIN", *body, end]
    between = draw(gap)
    return between.join(words) + draw(st.sampled_from(["", between]))


def effect_of(script: str | list[str]) -> tuple[bool, list[str]]:
    """Runs a script, or statements one by one. Returns whether all of it succeeded, and a dump of the database."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript("CREATE TABLE t (v); CREATE TABLE log (v)")
        try:
            if isinstance(script, str):
                db.executescript(script)
            else:
                for one in script:
                    db.execute(one).fetchall()
        except sqlite3.OperationalError:
            return False, list(db.iterdump())
        return True, list(db.iterdump())


@repeatable
@given(
    st.lists(st.tuples(st.one_of(gap, st.sampled_from(["", ";", "\ufeff"])), statement()), max_size=3),
    st.sampled_from(["", ";", ";;\n", "; -- end", "; /* not closed; ", "; /**/"]),
)
def test_a_script_has_the_effect_that_it_has_in_sqlite3(parts: list[tuple[str, str]], end: str) -> None:
    script = ";".join(before + text for before, text in parts) + end
    statements = statements_of(script)
    assert [one.rstrip("; \t\r\n\f") for one in statements] == [text.rstrip("; \t\r\n\f") for _, text in parts]
    succeeded, dump = effect_of(script)
    assert succeeded and effect_of(statements) == (True, dump)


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


@repeatable
@given(st.lists(st.one_of(any_text, tricky, st.just("SELECT 1;"))).map("".join))
@example("SELECT '\0';")
@example("SELECT '\udcfc';")
def test_any_text_is_split_or_rejected(script: str) -> None:
    with suppress(InvalidArgument):
        assert all(one in script and "\0" not in one and one.encode() for one in statements_of(script))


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

MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
WEEKDAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]
DAY = 86_400


class Field(NamedTuple):
    text: str
    numbers: frozenset[int]


@st.composite
def field(draw: st.DrawFn, first: int, last: int, names: list[str]) -> Field:
    """Generates the numbers of a field together with a text for them."""

    def spelled(number: int) -> str:
        known = names[number - first : number - first + 1]
        return draw(st.sampled_from([str(number), f"{number:02}", *known, *map(str.upper, known)]))

    texts, numbers = [], set[int]()
    for _ in range(draw(st.sampled_from([1, 1, 1, 2, 3]))):
        low = draw(st.integers(first, last))
        high = draw(st.integers(low, last))
        step = draw(st.integers(1, last + 1))
        text, low, high, step = draw(
            st.sampled_from(
                [
                    (spelled(low), low, low, 1),
                    ("*", first, last, 1),
                    (f"*/{step}", first, last, step),
                    (f"{spelled(low)}/{step}", low, last, step),
                    (f"{spelled(low)}-{spelled(high)}", low, high, 1),
                    (f"{spelled(low)}-{spelled(high)}/{step}", low, high, step),
                ]
            )
        )
        texts.append(text)
        numbers |= {number for number in range(low, high + 1) if (number - low) % step == 0}
    return Field(",".join(texts), frozenset(numbers))


def first_match(fields: tuple[Field, ...], after: float) -> float | None:
    """The rule of crontab(5), checked for each minute. It skips days that do not match, and gives up after 50 years."""
    minute, hour, day, month, weekday = fields
    moment = math.floor(after / 60) * 60 + 60
    while moment < after + 50 * 366 * DAY:
        now = time.gmtime(moment)
        by_date = now.tm_mday in day.numbers
        by_weekday = now.tm_wday + 1 in weekday.numbers or (now.tm_wday == 6 and 0 in weekday.numbers)
        has_star = day.text[0] == "*" or weekday.text[0] == "*"
        if now.tm_mon not in month.numbers or not ((by_date and by_weekday) if has_star else (by_date or by_weekday)):
            moment += DAY - moment % DAY
        elif now.tm_hour in hour.numbers and now.tm_min in minute.numbers:
            return moment
        else:
            moment += 60
    return None


def fields_of(*given: tuple[str, set[int]]) -> tuple[Field, ...]:
    return tuple(Field(text, frozenset(numbers)) for text, numbers in (("0", {0}), ("0", {0}), *given))


def utc(*date: int) -> float:
    return datetime(*date, tzinfo=timezone.utc).timestamp()  # type: ignore[misc, arg-type]


@repeatable
@given(
    st.tuples(field(0, 59, []), field(0, 23, []), field(1, 31, []), field(1, 12, MONTHS), field(0, 7, WEEKDAYS)),
    st.one_of(st.integers(0, 70_000_000).map(lambda minutes: minutes * 60.0), st.floats(0, utc(2200, 1, 1))),
)
@example(fields_of(("29", {29}), ("2", {2}), ("*/7", {0, 7})), utc(2088, 2, 29))  # 40 years
@example(fields_of(("*/31", {1}), ("jan", {1}), ("tue", {2})), utc(2019, 1, 1))  # 11 years
@example(fields_of(("30", {30}), ("2", {2}), ("*", set(range(8)))), 0.0)  # never
def test_a_cron_line_fires_at_the_first_minute_that_matches(fields: tuple[Field, ...], after: float) -> None:
    line = " ".join(one.text for one in fields)
    expected = first_match(fields, after)
    if expected is None:
        with pytest.raises(InvalidArgument, match="no date matches"):
            times_of(line)
    else:
        assert next_time(times_of(line), after, format=2) == expected
        # Format 1 looks 3000 days ahead, and old logs depend on that.
        is_near = expected // DAY - (after + 60) // DAY < 3000
        assert next_time(times_of(line), after, format=1) == (expected if is_near else None)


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
