"""The times that `raftify_cli archive` accepts."""

import time
from datetime import UTC, datetime

import click
import pytest

from raftify_ffi.cli._times import Span, Time, parse_time, span_text, utc_text

NOW = datetime(2026, 12, 29, 23, 30, tzinfo=UTC)


@pytest.fixture(autouse=True)
def in_berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2026-12-29 14:05", "2026-12-29 13:05"),
        ("2026-07-01 14:05:09", "2026-07-01 12:05:09"),
        ("  2026/7/1   9:05 ", "2026-07-01 07:05"),
        ("2026-12-29", "2026-12-28 23:00"),
        ("2026-12-29 UTC", "2026-12-29 00:00"),
        ("2026-12-29T14:05:09.25Z", "2026-12-29 14:05:09.250"),
        ("2026-12-29t14:05:09.123456789z", "2026-12-29 14:05:09.123456"),
        ("2026-12-29 14:05:09,120", "2026-12-29 13:05:09.120"),
        ("2026-12-29 14:05 utc", "2026-12-29 14:05"),
        ("2026-12-29T14:05+05:30", "2026-12-29 08:35"),
        ("2026-12-29 14:05:00 -0330", "2026-12-29 17:35"),
        ("2026-12-29 14:05:00+02", "2026-12-29 12:05"),
        ("2026-12-29 14:05 UTC-8", "2026-12-29 22:05"),
        ("2026-12-29 14:05 America/New_York", "2026-12-29 19:05"),
        ("2026-07-01 2:05 america/new_york", "2026-07-01 06:05"),
        ("2026-12-29 2:05 PM", "2026-12-29 13:05"),
        ("2026-12-29 12:05am UTC", "2026-12-29 00:05"),
        ("2026-10-25 02:30 CEST", "2026-10-25 00:30"),
        ("2026-10-25 02:30 CET", "2026-10-25 01:30"),
        ("0:10", "2026-12-29 23:10"),
        ("today 14:05 UTC", "2026-12-29 14:05"),
        ("Yesterday 14:05", "2026-12-29 13:05"),
        ("2026-12-29-14:05", "2026-12-29 13:05"),
        ("2026-12-29_14:05:00", "2026-12-29 13:05"),
        ("yesterday at 14:05", "2026-12-29 13:05"),
        ("Tue Dec 29 14:05:00 CET 2026", "2026-12-29 13:05"),
        ("Tue Dec 29 02:05:00 PM CET 2026", "2026-12-29 13:05"),
        ("Tue 29 Dec 2026 01:05:00 PM UTC", "2026-12-29 13:05"),
        ("Tue 29 Dec 13:05:00 GMT 2026", "2026-12-29 13:05"),
        ("Tue, 29 Dec 2026 14:05:00 +0100", "2026-12-29 13:05"),
        ("Dec 29 14:05:00", "2026-12-29 13:05"),
        ("Tue 2026-12-29 14:05:00 CET", "2026-12-29 13:05"),
        ("[29/Dec/2026:08:05:00 -0500]", "2026-12-29 13:05"),
        ("29/Dec/2026 14:05:00", "2026-12-29 13:05"),
        ("Dec. 29, 2026, 2:05 p.m.", "2026-12-29 13:05"),
        ("Sept. 1, 2026, 2 p.m.", "2026-09-01 12:00"),
        ("March 1, 2026, noon", "2026-03-01 11:00"),
        ("Dec 31 10:00:00", "2025-12-31 09:00"),
        ("1 week ago", "2026-12-22 23:30"),
        ("an hour ago", "2026-12-29 22:30"),
        ("now", "2026-12-29 23:30"),
        ("10m ago", "2026-12-29 23:20"),
        ("1h30m ago", "2026-12-29 22:00"),
        ("500ms ago", "2026-12-29 23:29:59.500"),
        ("1 Hour 5 mins 2 seconds ago", "2026-12-29 22:24:58"),
        ("2 days ago", "2026-12-27 23:30"),
        ("@1798553100.5", "2026-12-29 14:05:00.500"),
    ],
)
def test_a_time_is_read_as_people_type_it(text, utc):
    assert parse_time(text, NOW) == datetime.fromisoformat(f"{utc}+00:00")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("2026-10-25 02:30", "choose 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00"),
        ("2026-11-01 01:30 America/New_York", "occurred twice"),
        ("2026-03-29 02:30", "the clocks skipped this time"),
        ("2026-03-08 02:30 America/New_York", "the clocks skipped this time"),
        ("2026-07-01 14:05 CET", "CET is not this machine's time zone on that date"),
        ("2026-12-29 14:05 CST", "CST is not this machine's time zone"),
        ("2026-12-29 14:05 Europe/Atlantis", "not a known time zone"),
        ("2026-12-29 14:05 +25:00", "not a known time zone"),
        ("2026-02-30 14:05", "day"),
        ("2026-12-29 25:05", "hour"),
        ("12/11/2026 14:05", "not a time"),
        ("2026-12-29 14", "not a time"),
        ("2026-12-29-1400", "a time or an offset"),
        ("2026-12-29-14", "a time or an offset"),
        ("2026-12-29+14:05", "not a known time zone"),
        ("5512", "not a time"),
        ("10m", "not a time"),
        ("", "not a time"),
        ("10 ago", "not a duration"),
        ("-5m ago", "not a duration"),
        ("2 months ago", "not a duration"),
        ("1e30d ago", "1e30d ago"),
        ("0001-01-01", "0001-01-01"),
    ],
)
def test_text_that_does_not_name_one_instant_is_rejected(text, reason):
    with pytest.raises(click.BadParameter) as raised:
        Time().convert(text, None, None)
    assert reason in raised.value.message


@pytest.mark.parametrize("time_us", [0, 1_798_553_100_000_000, 1_798_553_100_000_001, 1_798_553_100_999_999])
def test_a_printed_time_is_read_back_exactly(time_us):
    assert Time().convert(utc_text(time_us), None, None) == time_us


def test_a_period_is_read_with_words_but_never_as_months():
    read = [span_text(Span().convert(text, None, None)) for text in ("30 days", "4w", "1w1d", "6m", "1 Hour")]
    assert read == ["30 days", "28 days", "8 days", "6 minutes", "1 hour"]
    for text in ("6M", "6 months", "1y", "30", "-1d"):
        with pytest.raises(click.BadParameter):
            Span().convert(text, None, None)
