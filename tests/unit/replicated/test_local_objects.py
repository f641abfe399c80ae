"""An object that a command creates for its own use follows that command's library format, so old entries replay."""

import math
from datetime import datetime
from typing import Generic, TypeVar
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, ConfigDict

from raftify_ffi import Replicated, Table, Timed, command
from support.replicated.replica import Replica

T = TypeVar("T")


class Page(BaseModel, Generic[T]):
    model_config = ConfigDict(frozen=True)
    item: T


class Scratch(Timed, atomic=True):
    totals: Table[tuple[str, int], int]
    times: Table[int, datetime]
    page: Page[str] | None = None

    def __init__(self) -> None:
        super().__init__()
        self.totals = Table()
        self.times = Table()

    def on_alarm(self, name: str) -> None:
        pass

    @command
    def short_bound(self) -> str:
        return str(list(self.totals.scan(("a",))))

    @command
    def named_zone(self) -> str:
        self.times[1] = datetime(2027, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))
        return "stored"

    @command
    def nan_alarm(self) -> str:
        self.alarms.set("bell", math.nan)
        return "set"

    @command
    def generic_model(self) -> str:
        self.page = Page(item="a")
        return "assigned"


class Host(Replicated):
    """Its own fields do not depend on the format."""

    @command
    def run(self, name: str) -> str:
        scratch = Scratch()
        try:
            result = getattr(scratch, name)()
        except (TypeError, ValueError) as error:
            return type(error).__name__
        return " ".join([result, *(str(one.tzinfo) for one in scratch.times.values())])

    @command
    def scan(self) -> str:
        return str(list(Scratch().totals.scan(("a",))))


@pytest.mark.parametrize(
    ("name", "in_format_8", "in_format_9"),
    [
        ("short_bound", "TypeError", "[]"),
        ("named_zone", "stored UTC+01:00", "stored Europe/Berlin"),
        ("nan_alarm", "set", "ValueError"),
        ("generic_model", "TypeError", "assigned"),
    ],
)
def test_a_command_of_a_local_object_has_the_outcome_of_the_entrys_format(name, in_format_8, in_format_9):
    assert Replica(Host, format=2).call(Host.run, name) == in_format_8
    assert Replica(Host, format=8).call(Host.run, name) == in_format_8
    assert Replica(Host, format=9).call(Host.run, name) == in_format_9


def test_a_local_table_rejects_a_shorter_bound_only_in_an_older_entry():
    with pytest.raises(TypeError) as raised:
        Replica(Host, format=8).call(Host.scan)
    assert str(raised.value) == "invalid key for Scratch.totals: expected a tuple of 2 items, got 1 items"

    assert list(Scratch().totals.scan(("a",))) == []
    assert Replica(Host, format=9).call(Host.scan) == "[]"
