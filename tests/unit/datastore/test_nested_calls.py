"""A command that calls another command, or a query."""

import copy
import functools
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta, timezone
from operator import itemgetter
from typing import Annotated, Any

import pydantic
import pytest

from raftify_ffi import ApplyError, Datastore, Index, Refused, Replicated, Table, Timed, command, query
from raftify_ffi._datastore.commands import nested_calls, object_contents
from raftify_ffi._datastore.commands.object_contents import SavedContents
from support.replicated.datastores import Pair

NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)


@dataclass
class User:
    name: str
    secret: str = "hash"
    seen: datetime = NOON
    tags: list[str] = field(default_factory=list)

    @functools.cached_property
    def label(self):
        return self.name.upper()


class Profile(pydantic.BaseModel, validate_assignment=True):
    bio: str = ""


class Desk(Datastore, Timed):
    """Its methods run the functions that a test has left in `bodies`."""

    users: Annotated[Table[int, User], Index("name")]
    profiles: Table[int, Profile]
    count: int = 0

    def __init__(self):
        self.users[1] = User("ann", tags=["b", "a"])
        self.profiles[1] = Profile()

    @command
    def outer(self) -> Any:
        return bodies.pop()(self)

    @command
    def change(self, body: Any, argument: Any = None) -> Any:
        return body(self if argument is None else argument)

    @query
    def look(self, body: Any, argument: Any = None) -> Any:
        return body(self if argument is None else argument)

    @command
    def each(self, users: Any) -> None:
        for user in users:
            user.secret = ""
        raise Refused("no")

    @query
    def name_of(self, user: User) -> str:
        return user.name

    def on_alarm(self, name: str) -> None:
        pass


bodies = []


class OnNode:
    def __init__(self):
        self.pair = Pair(Desk)
        self.state = self.pair.state

    def run(self, body):
        bodies.append(body)
        return self.pair.call(Desk.outer)


class WithoutNode:
    def __init__(self):
        self.state = Desk()

    def run(self, body):
        bodies.append(body)
        return self.state.outer()


@pytest.fixture(params=[OnNode, WithoutNode])
def desk(request):
    return request.param()


def failing(body):
    def run(argument):
        body(argument)
        raise Refused("no")

    return run


# ---- commands --------------------------------------------------------------------------------------------------------


def test_a_caught_exception_undoes_only_the_inner_command(desk):
    def inner(state):
        state.users[1].tags.append("inner")
        state.users[1].name, state.users[2], state.count = "eve", User("bob"), 9
        state.alarms.set("inner", 1)

    def outer(state):
        user, tags = state.users[1], state.users[1].tags
        tags.append("before")
        with suppress(Refused):
            state.change(failing(inner))
        tags.append("after")
        state.count += 1
        return [user is state.users[1], user.name, len(state.users)]

    assert desk.run(outer) == [True, "ann", 1]
    assert dict(desk.state.users) == {1: User("ann", tags=["b", "a", "before", "after"])}
    assert (desk.state.count, desk.state.alarms.fresh) == (1, {})


def test_an_undo_removes_misspelled_and_cached_attributes(desk):
    def inner(user):
        user.name, user.nmae = "eve", "eve"
        assert user.label == "EVE"

    def outer(state):
        with suppress(Refused):
            state.change(failing(inner), state.users[1])
        return sorted(vars(state.users[1]))

    assert desk.run(outer) == ["name", "secret", "seen", "tags"]


def test_an_undo_leaves_a_model_s_field_unset(desk):
    def outer(state):
        with suppress(Refused):
            state.change(failing(lambda profile: setattr(profile, "bio", "new")), state.profiles[1])

    desk.run(outer)
    assert desk.state.profiles[1].model_dump(exclude_unset=True) == {}


def test_an_undo_that_fails_rejects_the_outer_command(desk, monkeypatch):
    def overflow(self):
        raise RecursionError("too deep")

    def outer(state):
        with suppress(Exception):
            state.change(failing(lambda state: state.users.pop(1)))

    monkeypatch.setattr(SavedContents, "restore", overflow)
    with pytest.raises((ApplyError, RecursionError), match="too deep"):
        desk.run(outer)
    assert list(desk.state.users) == [1]


def test_a_loop_of_calls_visits_only_the_rows_that_each_touches(desk, monkeypatch):
    def outer(state):
        state.users.update({key: User("user") for key in range(200)})
        for user in state.users.values():
            state.name_of(user)
            with suppress(Refused):
                state.each([user])

    visits, contents = [], object_contents._Record.contents
    monkeypatch.setattr(object_contents._Record, "contents", lambda *one: visits.append(0) or contents(*one))
    desk.run(outer)
    assert len(visits) == 200 * 4
    assert all(user.secret for user in desk.state.users.values())


def test_a_row_that_an_exception_carries_stays_live(desk):
    def inner(state):
        state.users[1].name = "eve"
        raise LookupError(state.users[1])

    def outer(state):
        try:
            state.change(inner)
        except LookupError as error:
            error.args[0].secret = "new"

    desk.run(outer)
    assert desk.state.users[1] == User("ann", "new", tags=["b", "a"])


@pytest.mark.parametrize("wrap", [dict.values, lambda users: (user for user in users.values())])
def test_rows_that_are_passed_as_a_view_or_an_iterator_count_as_touched(desk, wrap):
    def outer(state):
        with suppress(Refused):
            state.each(wrap(dict(state.users)))

    desk.run(outer)
    assert desk.state.users[1].secret == "hash"


@pytest.mark.parametrize("method", ["change", "look"])
def test_a_loop_of_calls_on_one_growing_row_takes_linear_time(desk, monkeypatch, method):
    def outer(state):
        for _ in range(1000):
            getattr(state, method)(itemgetter(1), state.users).tags.append("tag")

    items, add = [], SavedContents.add
    monkeypatch.setattr(nested_calls, "_BUDGET_ITEMS", 1000)
    monkeypatch.setattr(SavedContents, "add", lambda *arguments: items.append(add(*arguments)) or items[-1])
    desk.run(outer)
    assert len(desk.state.users[1].tags) == 1002
    assert sum(items) < 1000 * 110


@pytest.mark.parametrize("is_caught", [True, False])
def test_a_command_runs_again_only_if_it_catches_the_error_of_a_call_beyond_the_budget(desk, monkeypatch, is_caught):
    def outer(state):
        bodies.append(outer)
        runs.append(None)
        state.count += 1
        state.users[1].tags.append("outer")
        with suppress(Refused if is_caught else ()):
            state.change(failing(lambda state: state.users[1].tags.clear()))

    runs = []
    monkeypatch.setattr(nested_calls, "_BUDGET_ITEMS", -1000)
    with suppress(Refused):
        desk.run(outer)
    assert (len(runs), desk.state.count) == ((2, 1) if is_caught else (1, 0))
    assert desk.state.users[1].tags == ["b", "a", *["outer"] * is_caught]


def test_a_second_run_saves_everything_only_for_the_calls_that_have_failed(desk, monkeypatch):
    def add_tag(arguments):
        users, number = arguments
        users[1].tags.append("tag")
        if number == 900:
            raise Refused("no")

    def outer(state):
        bodies.append(outer)
        for number in range(1000):
            with suppress(Refused):
                state.change(add_tag, (state.users, number))

    items, add = [], SavedContents.add
    monkeypatch.setattr(nested_calls, "_BUDGET_ITEMS", 1000)
    monkeypatch.setattr(SavedContents, "add", lambda *arguments: items.append(add(*arguments)) or items[-1])
    desk.run(outer)
    assert len(desk.state.users[1].tags) == 2 + 999
    assert sum(items) < 2 * 1000 * 110


def test_a_method_looks_the_same_within_a_command(desk):
    def outer(state):
        return [state.look.__qualname__, state.look.__self__ is state, state.change == state.change]

    assert desk.run(outer) == ["Desk.look", True, True]


class Stock(Replicated, atomic=True):
    items: Table[int, int]

    def __init__(self):
        self.items = {1: 1}

    @command
    def restock(self) -> None:
        self.items.clear()
        self.items[2] = 2


def test_a_command_keeps_the_changes_of_other_objects(desk):
    def outer(state):
        assert (stock.items[1], other.users[1].name) == (1, "ann")
        stock.restock()
        bodies.append(lambda other: other.users.update({2: User("bob")}))
        other.outer()
        other.users[3] = User("cy")

    stock, other = Stock(), Desk()
    desk.run(outer)
    assert (dict(stock.items), list(other.users.by("name").scan_keys())) == ({2: 2}, [1, 2, 3])


# ---- queries ---------------------------------------------------------------------------------------------------------

ROW_CHANGES = {
    "field": lambda user: setattr(user, "secret", ""),
    "invalid": lambda user: setattr(user, "secret", None),
    "list": lambda user: user.tags.sort(),
    "copied list": lambda user: (user.tags.append("c"), setattr(user, "tags", list(user.tags))),
    "offset": lambda user: setattr(user, "seen", NOON.astimezone(timezone(timedelta(hours=2)))),
}


@pytest.mark.parametrize("change", ROW_CHANGES.values(), ids=ROW_CHANGES)
@pytest.mark.parametrize("route", ["read", "held", "passed"])
def test_a_query_that_changes_a_row_rejects_the_command_even_if_that_catches_it(desk, change, route):
    def outer(state):
        state.count, user = 1, route != "read" and state.users[1]
        with suppress(TypeError):
            state.look(change, user) if route == "passed" else state.look(lambda state: change(state.users[1]))

    problem = r"Desk\.outer was undone, because the query Desk\.look changed Desk\.users\[1\]\..*change a copy"
    with pytest.raises((ApplyError, TypeError), match=problem):
        desk.run(outer)
    assert (desk.state.users[1], desk.state.count) == (User("ann", tags=["b", "a"]), 0)


@pytest.mark.parametrize(
    "write",
    [
        lambda state: state.users.update({2: User("bob")}),
        lambda state: state.users.pop(1),
        lambda state: state.users.clear(),
        lambda state: setattr(state, "users", {}),
        lambda state: setattr(state, "count", 1),
        lambda state: state.alarms.set("a", 1),
        lambda state: state.change(lambda state: state.users.pop(1)),
        lambda state: (setattr(state.users[1], "name", "eve"), state.users.by("name").count()),
        failing(lambda state: state.users[1].tags.clear()),
    ],
)
def test_a_query_cannot_write_within_a_command(desk, write):
    with pytest.raises((ApplyError, TypeError), match=r"the query Desk\.look changed"):
        desk.run(lambda state: state.look(write) and None)


@pytest.mark.parametrize(
    "harmless",
    [
        lambda state: replace(state.users[1], secret=""),
        lambda state: copy.deepcopy(state.users[1]).tags.sort(),
        lambda state: copy.copy(state.users).pop(1).tags.clear(),
        lambda state: setattr(state.users[1], "name", state.users[1].name.upper().lower()),
        lambda state: state.look(list.sort, [2, 1]),
    ],
)
@pytest.mark.parametrize("is_held", [False, True])
def test_a_query_may_change_its_copies_and_its_result_stays_live(desk, harmless, is_held):
    def outer(state):
        if is_held:
            state.users[1].secret = "new"
        state.look(harmless)
        state.look(lambda state: state.users[1]).secret = "new"

    desk.run(outer)
    assert desk.state.users[1] == User("ann", "new", tags=["b", "a"])
