"""The frozen state of a datastore's queries, and which commands make a watch run again."""

import copy
import functools
import sys
from dataclasses import dataclass
from itertools import islice
from typing import Annotated, Any

import pytest

from raftify_ffi import Datastore, Index, InvalidArgument, Table, Timed, Unique, command, query
from raftify_ffi._apply.query import GivenUp
from support.replicated.datastores import Pair
from support.replicated.frozen_queries import Watchers, kept_state


@dataclass
class Post:
    room: str
    slug: str
    text: str = ""


class Forum(Datastore, Timed):
    posts: Annotated[Table[int, Post], Index("room"), Unique("slug")]
    visits: Table[str, int]
    title: str = ""
    edits: int = 0

    @command
    def run(self, code: str) -> None:
        exec(code)

    @query
    def read(self, code: str) -> Any:
        return repr(eval(code, {"self": self, "islice": islice}))

    @functools.cached_property
    def cached_title(self):
        return self.title

    def on_alarm(self, name):
        pass


@pytest.fixture
def pair():
    pair = Pair(Forum)
    pair.call(Forum.run, "for key in range(0, 100, 10): self.posts[key] = Post('ab'[key // 50], f's{key}')")
    return pair


@pytest.mark.parametrize(
    ("read", "unrelated", "related"),
    [
        ("self.posts[10]", "self.posts[20].text = 'x'; self.edits += 1", "self.posts[10].text = 'x'"),
        ("self.posts.get(11)", "self.visits['a'] = 1", "self.posts[11] = Post('a', 'new')"),
        ("10 in self.posts", "self.posts[10].text = 'x'", "del self.posts[10]"),
        ("len(self.posts)", "self.posts[10].text = 'x'", "self.posts[11] = Post('a', 'new')"),
        ("list(self.posts)", "self.posts[10].text = 'x'", "self.posts.clear()"),
        ("self.posts.count(20, 50)", "del self.posts[50]", "del self.posts[20]"),
        (
            "list(islice(self.posts.scan(), 2))",
            "self.posts[11] = Post('a', 'new')",
            "self.posts[-1] = Post('a', 'first')",
        ),
        ("next(self.posts.scan(reverse=True))", "del self.posts[80]", "self.posts[1000] = Post('a', 'last')"),
        ("list(self.posts.scan(41, 45))", "self.posts[45] = Post('a', 'new')", "self.posts[44] = Post('a', 'within')"),
        ("self.posts.by('slug').get('new')", "self.posts[10].slug = 'newer'", "self.posts[20].slug = 'new'"),
        ("self.posts.by('slug').get('s10')", "self.posts[20].text = 'x'", "self.posts[10].text = 'x'"),
        ("self.posts.by('room').count(prefix=('a',))", "self.posts[10].text = 'x'", "self.posts[90].room = 'a'"),
        ("list(self.posts.by('room').scan(prefix=('b',)))", "self.posts[10].room = 'c'", "self.posts[50].room = 'c'"),
        ("self.posts.size", "self.visits['a'] = 1", "self.posts[10].text = 'x'"),
        ("self.title", "self.edits += 1", "self.title = 'x'"),
        ("self.cached_title", "self.edits += 1", "self.title = 'x'"),
        ("self.alarms.fresh", "self.edits += 1", "self.alarms.set('a', 60)"),
        ("self.raft.index", None, "pass"),
        ("self.raft.now", None, "pass"),
    ],
)
def test_a_watch_runs_again_only_when_something_that_it_has_read_changes(pair, read, unrelated, related):
    watchers = Watchers(pair.follower)
    tokens = {watchers.watch(Forum.read, read), watchers.watch(Forum.read, f"[{read}]")}
    if unrelated is not None:
        pair.call(Forum.run, unrelated)
        assert watchers.end_batch() == set()

    pair.call(Forum.run, related)
    assert watchers.end_batch() == tokens
    assert pair.follower.read_sets._index.spaces == {}


def test_a_scan_that_outlives_its_watch_does_not_change_what_was_recorded(pair, monkeypatch):
    monkeypatch.setattr(sys, "scans", scans := [], raising=False)
    watchers = Watchers(pair.follower)
    token = watchers.watch(Forum.read, "__import__('sys').scans.append(scan := self.posts.scan()), next(scan)")
    assert watchers.end_batch() == set()
    list(scans[0])

    pair.call(Forum.run, "self.posts.clear()")
    assert watchers.end_batch() == {token}


def test_a_query_keeps_its_fields_alarms_and_index_while_the_store_stays_current(pair):
    live = pair.state
    posts, rooms = live.posts, live.posts.by("room")
    frozen, index = kept_state(pair.follower).state, live.raft.index

    pair.call(Forum.run, "self.title = 'new'; self.alarms.set('a', 60); self.posts[10].room = 'b'")
    assert (frozen.title, frozen.alarms.fresh, frozen.raft.index, frozen.posts[10].room) == ("", {}, index, "a")
    assert (live.title, list(live.alarms.fresh), live.raft.index) == ("new", ["a"], index + 1)
    assert (live.posts is posts, posts[10].room, rooms.count(prefix=("b",))) == (True, "b", 6)
    assert type(frozen) is Forum


@pytest.mark.parametrize("write", ["self.title = 'x'", "self.posts.clear()", "self.alarms.cancel('a')", "self.run('')"])
def test_a_frozen_state_cannot_be_written(pair, write):
    with pytest.raises(InvalidArgument, match="command"):
        exec(write, {"self": pair.follower.isolation.current().state})


def test_a_copy_of_a_frozen_state_is_an_ordinary_object_that_outlives_it(pair):
    pair.call(Forum.run, "self.posts[10].text = 'x' * 300")
    frozen = pair.follower.isolation.current().state
    posts, whole = copy.copy(frozen.posts), copy.deepcopy(frozen)
    pair.call(Forum.run, "self.posts[10].text = 'y' * 300")

    posts[11] = Post("a", "new")
    assert posts[10].text == whole.posts[10].text == "x" * 300
    assert 11 not in pair.state.posts


def test_only_a_query_that_is_still_running_makes_a_write_copy_the_pages(pair):
    isolation, posts = pair.follower.isolation, pair.state.posts._data
    pages = posts._pages
    isolation.current()
    pair.call(Forum.run, "self.posts[10].text = 'a'")
    isolation.release(kept_state(pair.follower))
    pair.call(Forum.run, "self.posts[10].text = 'b'")

    kept_state(pair.follower)
    pair.call(Forum.run, "self.visits['a'] = 1")
    assert posts._pages is pages
    pair.call(Forum.run, "self.posts[10].text = 'c'")
    assert (own := posts._pages) is not pages
    pair.call(Forum.run, "self.posts[10].text = 'd'")
    assert posts._pages is own


@pytest.mark.parametrize(
    "use", ["next(scan)", "next(lookup)", "posts[10]", "len(posts)", "posts.by('slug').get('s10')"]
)
def test_an_abandoned_query_raises_at_its_next_use_of_a_table(pair, use):
    frozen = kept_state(pair.follower)
    posts = frozen.state.posts
    names = {"posts": posts, "scan": posts.scan(), "lookup": posts.by("room").scan()}
    next(names["scan"]), next(names["lookup"])

    pair.follower.isolation.release(frozen)
    with pytest.raises(GivenUp, match="its own `self`"):
        eval(use, names)
    assert "has ended" in repr(vars(frozen.state))  # as in a traceback that shows local variables


def test_old_states_count_towards_the_memory_until_they_are_released(pair):
    machine = pair.follower
    pair.call(Forum.run, "for key in range(100, 1100): self.posts[key] = Post('a', f's{key}', 'x' * 1000)")
    frozen = kept_state(machine)
    assert machine.isolation.memory() == 0

    for _ in range(100):
        pair.call(Forum.run, "self.posts[100].text += 'y'; self.visits[str(self.raft.index)] = 1")
    assert 1000 < machine.isolation.memory() < 50_000
    pair.call(Forum.run, "self.posts.clear()")
    assert next(share.used for share in machine.shares() if share.name == "work") > 1_000_000

    machine.isolation.release(frozen)
    assert machine.isolation.memory() == 0
