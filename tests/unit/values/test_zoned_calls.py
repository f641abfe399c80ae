"""Arguments and results keep their time zones, if both the caller and the cluster can."""

import asyncio
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Annotated

import pytest
from msgspec import Meta, msgpack
from pydantic import BaseModel

from raftify_ffi import (
    Datastore,
    InvalidArgument,
    RaftServiceClient,
    RaftTimeout,
    Refused,
    Replicated,
    Since,
    Table,
    command,
    query,
)
from raftify_ffi._apply.faults import DOUBTFUL, OUTCOME, classify
from raftify_ffi._calls.zone_support import ZoneSupport
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._classes.definition.zoned_calls import marked, unmarked
from raftify_ffi._machine import base
from support.harness import one_node
from support.polling import TIMEOUT
from support.programs.zoned_node import MEETING, PARIS, DatastoreCalendar, DeterministicCalendar
from support.replicated.datastore_releases import load
from support.replicated.datastores import Pair
from support.replicated.replica import Replica


def booking(*contents, code=1, is_marked=True):
    mark = {"$zones": True} if is_marked else {}
    start = msgpack.Ext(code, msgpack.encode(contents))
    return msgpack.encode(["Calendar", 1, "book", {**mark, "title": "a", "start": start}])


def refusal_of(call, format=10):
    with pytest.raises(Refused) as caught:
        Replica(DeterministicCalendar, format=format).apply(call)
    assert caught.value.code == "raftify.wrong_call"
    return caught.value


@pytest.mark.parametrize("calendar", [DatastoreCalendar, DeterministicCalendar])
async def test_the_first_calls_of_members_clients_and_watches_keep_zones(calendar, tmp_path):
    async with one_node(tmp_path, calendar()) as raft:
        for use in (
            lambda caller: caller.within(TIMEOUT).call(calendar.book, "a", MEETING),
            lambda caller: caller.within(TIMEOUT).call(calendar.opening),
            lambda caller: anext(caller.watch(calendar.start_of, "a")),
        ):
            async with RaftServiceClient.connect(raft.addr) as client:
                assert (await use(raft)).tzinfo is (await use(client)).tzinfo is PARIS


@pytest.mark.parametrize("calendar", [DatastoreCalendar, DeterministicCalendar])
async def test_a_cluster_in_format_9_gets_only_offsets(calendar, tmp_path, monkeypatch):
    monkeypatch.setattr(base, "NEWEST_FORMAT", 9)
    async with one_node(tmp_path, calendar()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            booked = await caller.within(TIMEOUT).call(calendar.book, "a", MEETING)
            watched = await anext(caller.watch(calendar.start_of, "a"))
            assert booked.tzinfo == watched.tzinfo == timezone(timedelta(hours=1))

            with pytest.raises(InvalidArgument, match="needs library format 10"):
                await caller.within(TIMEOUT).call(calendar.book, "a", MEETING.replace(year=1027))


class Diary(Replicated):
    start: datetime | None = None

    @command
    def book(self, start: Annotated[datetime, Meta(tz=True)]) -> None:
        self.start = start

    @query
    def booked(self) -> datetime | None:
        return self.start


class Team(Replicated):
    diaries: dict[str, Diary]

    def __init__(self):
        self.diaries = {}


async def test_the_calls_of_a_part_keep_zones(tmp_path):
    async with one_node(tmp_path, Team()) as raft, RaftServiceClient.connect(raft.addr) as client:
        diary = client.at("diaries", "ann").within(TIMEOUT)
        await diary.call(Diary.book, MEETING)
        assert (await diary.call(Diary.booked)).tzinfo is PARIS


def test_an_entry_of_an_older_format_cannot_have_zones():
    assert "unknown field `$zones`" in refusal_of(booking("2027-03-24T09:00:00", 0, "Europe/Paris"), format=9).text


@pytest.mark.parametrize(
    "call",
    [
        booking("2027-03-24T09:00:00", 0, "Europe/Paris", is_marked=False),
        booking("09:00:00", 0, "Europe/Paris", code=2),
        booking("2027-03-24T09:00:00", 0, "Europe/Paris", code=3),
        booking("March", 0, None),
        booking("2027-03-24T09:00:00", 2, None),
        booking("2027-03-24T09:00:00", 0, [1 << 62, "far"]),
        booking("2027-03-24T09:00:00", 0, "../zoneinfo/Europe/Paris"),
        booking("2027-03-24T09:00:00", 0, "localtime"),
        booking("2027-03-24T09:00:00", 0, {"library": "dateutil", "key": ""}),
        booking("2027-03-24T09:00:00", 0, {"library": "dateutil", "key": "UTC+3"}),
        booking("2027-03-24T09:00:00", 0, {"library": "pytz", "key": "UTC", "period": [0, 0, "UTC"]}),
        booking("2027-03-24T09:00:00", 0, {"library": "os", "key": "UTC"}),
        booking(),
    ],
)
def test_an_invalid_time_is_refused_and_stops_no_node(call):
    assert classify(refusal_of(call)).kind is OUTCOME


@pytest.mark.parametrize("key", ["Europe", "leapseconds", "UTC/Paris"])
def test_another_file_of_the_database_is_refused_and_stops_no_node(key):
    assert classify(refusal_of(booking("2027-03-24T09:00:00", 0, key))).kind in (OUTCOME, DOUBTFUL)


def test_the_other_voters_decide_about_a_zone_that_a_node_lacks():
    refusal = refusal_of(booking("2027-03-24T09:00:00", 0, "Europe/Atlantis", 0))

    assert "'Europe/Atlantis'; install or update tzdata" in refusal.text
    assert classify(refusal).kind is DOUBTFUL


@pytest.mark.parametrize("key", ["Europe/Atlantis", "Europe/Paris"])
def test_a_caller_that_lacks_a_zone_or_its_rules_gets_the_offset(key):
    result = msgpack.Ext(1, msgpack.encode(["2027-03-24T09:00:00", 0, key, 7_200_000_000]))

    read = signature_of(DatastoreCalendar.start_of).result(msgpack.encode(result))
    assert repr(read) == repr(MEETING.replace(tzinfo=timezone(timedelta(hours=2))))


def test_the_constraints_of_a_zoned_argument_hold():
    naive = msgpack.Ext(1, msgpack.encode(["2027-10-31T02:30:00", 1, None]))
    with pytest.raises(Refused, match="timezone"):
        Replica(Diary, format=10).apply(msgpack.encode(["Diary", 1, "book", {"$zones": True, "start": naive}]))


@pytest.mark.parametrize("count", [0, 14, 15, 16, 300])
def test_any_number_of_arguments_can_be_marked(count):
    arguments = dict.fromkeys(map(str, range(count)), 0)
    data = marked(msgpack.encode(arguments))

    assert data == marked(data) == msgpack.encode({"$zones": True, **arguments})
    assert unmarked(data) == msgpack.encode(arguments)
    assert unmarked(unmarked(data)) is None


def test_zones_pass_between_releases_with_other_fields():
    def release(fields, parameters=""):
        return load(f"""
            from support.programs.zoned_node import MEETING

            @dataclass
            class Event:
                {fields}

            class Desk(Datastore):
                @command
                def echo(self, event: Event, {parameters}) -> Event:
                    global seen
                    seen = event
                    return event
        """)

    old = release("starts: datetime")
    new = release("starts: datetime; ends: datetime = MEETING", "remind: datetime = MEETING")
    without_times = release("title: str = ''")
    with_times = release("title: str = ''; ends: datetime = MEETING")

    assert Pair(old.Desk).call(new.Desk.echo, new.Event(MEETING)).starts.tzinfo is PARIS
    assert Pair(new.Desk).call(old.Desk.echo, old.Event(MEETING)).starts.tzinfo is PARIS
    assert Pair(without_times.Desk).call(with_times.Desk.echo, with_times.Event("a")).title == "a"

    # A default that the reader fills in keeps its zone too.
    assert Pair(old.Desk).call(new.Desk.echo, new.Event(MEETING)).ends.tzinfo is PARIS
    assert Pair(new.Desk).call(old.Desk.echo, old.Event(MEETING)) and new.seen.ends.tzinfo is PARIS


def test_a_zoned_value_in_an_added_field_needs_its_version():
    @dataclass
    class Event:
        starts: datetime
        ends: Annotated[datetime | None, Since(2)] = None

    class Planner(Replicated, version=2):
        events: Table[int, Event]

        @command
        def add(self, event: Event) -> None:
            pass

    assert signature_of(Planner.add).write_oldest((Event(MEETING),), {}, 1)[0] == 1
    assert signature_of(Planner.add).write_oldest((Event(MEETING, MEETING),), {}, 1)[0] == 2


def test_a_zoned_argument_may_hold_a_default_of_another_type():
    class Ticket(BaseModel):
        opened: datetime
        closed: datetime = ""

    class Desk(Datastore):
        @command
        def describe(self, ticket: Ticket) -> str:
            return f"{ticket.opened.tzinfo} {ticket.closed!r}"

    assert Pair(Desk).call(Desk.describe, Ticket(opened=MEETING)) == "Europe/Paris ''"


def test_a_result_with_a_row_that_breaks_a_constraint_keeps_its_zone():
    class Report(Datastore):
        @command
        def latest(self) -> tuple[Annotated[int, Meta(ge=1)], datetime]:
            return 0, MEETING

    assert Pair(Report).call(Report.latest)[1].tzinfo is PARIS


# ---- asking for the format -------------------------------------------------------------------------------------------


def call_of(start):
    return Replica(DeterministicCalendar, format=10).encode(DeterministicCalendar.book, "a", start)


async def test_calls_keep_their_order_while_the_first_asks_for_the_format():
    support, call, sent, questions = ZoneSupport(1.0), call_of(MEETING), [], []

    async def ask(limit):
        questions.append(limit)
        for _ in range(10):
            await asyncio.sleep(0)
        return 10

    async def send(number):
        data = b"no times" if number % 3 else call
        if support.concerns(data):
            assert await support.adapt(data, ask, TIMEOUT) == data
        sent.append(number)

    async with asyncio.TaskGroup() as tasks:
        for number in range(30):
            tasks.create_task(send(number))
            await asyncio.sleep(0)

    assert (sent, len(questions)) == (list(range(30)), 1)
    assert not support.concerns(call)


async def test_the_next_call_asks_if_the_first_has_failed():
    support, answers = ZoneSupport(1.0), [9, RaftTimeout()]

    async def ask(limit):
        await asyncio.sleep(0)
        if isinstance(answer := answers.pop(), Exception):
            raise answer
        return answer

    calls = [support.adapt(call_of(MEETING), ask, TIMEOUT) for _ in range(3)]
    failed, *adapted = await asyncio.gather(*calls, return_exceptions=True)

    assert isinstance(failed, RaftTimeout)
    assert [msgpack.decode(one)[3] for one in adapted] == [{"title": "a", "start": MEETING.isoformat()}] * 2
