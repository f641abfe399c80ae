"""Property tests for SQL scripts, cron lines and durations: any input is parsed correctly or raises `InvalidArgument`."""

import math
import time
from contextlib import suppress
from typing import NamedTuple

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftify_ffi import InvalidArgument
from raftify_ffi._sql.client.scripts import statements_of
from raftify_ffi.kit._queues.cron import times_of
from raftify_ffi.kit._queues.schedule import next_time
from support.kit.parser_properties import DAY, any_text, effect_of, made_of, repeatable, utc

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
@given(st.lists(st.one_of(any_text, tricky, st.just("SELECT 1;"))).map("".join))
@example("SELECT '\0';")
@example("SELECT '\udcfc';")
def test_any_text_is_split_or_rejected(script: str) -> None:
    with suppress(InvalidArgument):
        assert all(one in script and "\0" not in one and one.encode() for one in statements_of(script))


MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
WEEKDAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"]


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
