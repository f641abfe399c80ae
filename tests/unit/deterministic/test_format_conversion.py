"""A library format can add a part and store a field in another form, while older snapshots stay as they were."""

from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import pytest
from msgspec import msgpack

from raftify_ffi import Refused, Replicated, command
from raftify_ffi._classes.definition.format_markers import Added, Derived, Removed
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._classes.snapshot.framing import head_of
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica


class OldWords(Replicated, name="Words"):
    words: list[str]

    def __init__(self) -> None:
        self.words = []

    @command
    def add(self, word: str) -> int:
        self.words.append(word)
        return sum(map(len, self.words))


class Words(Replicated):
    words: Annotated[list[str], Removed(2)]
    _packed: Annotated[list[bytes], Added(2, list, converted=True)]
    _letters: Annotated[int, Derived(int)]

    @command
    def add(self, word: str) -> int:
        self._packed.append(word.encode())
        self._letters += len(word)
        return self._letters

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        copy = list(self._packed)
        yield ([word.decode() if name == "words" else word] for word in copy)

    def _load_field(self, name: str, piece: Any) -> None:
        self._packed += map(str.encode, piece) if name == "words" else piece

    def _finish_loading(self) -> Iterator[None]:
        self._letters = sum(map(len, self._packed))
        yield


class Visits(Replicated):
    last: int

    def __init__(self) -> None:
        self.last = 0

    @command
    def visit(self) -> int:
        self.last = self.raft.index
        return self.last


class OldBook(Replicated, name="Book"):
    text: OldWords

    def __init__(self) -> None:
        self.text = OldWords()


class Book(Replicated):
    text: Words
    _visits: Annotated[Visits, Added(2, Visits)]

    def __init__(self) -> None:
        self.text = Words()


def add(replica: Replica, word: str) -> Any:
    path = [["text"]] if isinstance(replica.state, (Book, OldBook)) else []
    return msgpack.decode(replica.apply(msgpack.encode(["Words", 1, "add", {"word": word}, *path])))


def visit(replica: Replica) -> Any:
    return msgpack.decode(replica.apply(msgpack.encode(["Visits", 1, "visit", {}, ["_visits"]])))


@pytest.mark.parametrize(("old_class", "new_class"), [(OldWords, Words), (OldBook, Book)], ids=["root", "part"])
async def test_format_1_snapshots_pass_in_both_directions(old_class: Any, new_class: Any) -> None:
    assert hash_of(interface_of(old_class)) == hash_of(interface_of(new_class))
    old, new, loaded = Replica(old_class, format=1), Replica(new_class, format=1), Replica(new_class, format=1)
    assert await old.snapshot() == await new.snapshot()
    assert [add(one, word) for one in (old, new) for word in ("a", "bc")] == [1, 3, 1, 3]
    loaded.machine.restore(await old.snapshot())
    old.machine.restore(await new.snapshot())
    assert not await differences(new.machine.digest, loaded.machine.digest)
    assert [add(old, "d"), add(new, "d"), add(loaded, "e")] == [4, 4, 4]
    assert await differences(new.machine.digest, loaded.machine.digest)
    new.format = 2
    assert add(new, "f") == 5
    await new.restart()
    assert add(new, "g") == 6
    assert not any(name.endswith("words") for name in head_of(await new.snapshot())["fields"])


async def test_a_snapshot_holds_the_state_from_its_start() -> None:
    replica = Replica(Words)
    add(replica, "a")
    pieces: Any = await replica.machine.snapshot()
    add(replica, "b")
    replica.machine.restore(b"".join([piece async for piece in pieces]))
    assert replica.state._packed == [b"a"]


async def test_an_added_part_exists_from_its_format_on() -> None:
    replica = Replica(Book, format=1)
    with pytest.raises(Refused, match="Book has no part '_visits'; available parts: text"):
        visit(replica)
    assert b"_visits" not in await replica.snapshot()
    await replica.restart()
    replica.format = 2
    assert visit(replica) == 3
    await replica.restart()
    assert replica.state._visits.last == 3


async def test_a_class_version_keeps_converted_fields_and_added_parts() -> None:
    class Second(Book, name="Book", version=2, before=Book):
        title: str

        def __init__(self) -> None:
            super().__init__()
            self.title = ""

        def upgrade(self, old: Book) -> None:
            self.text, self.title = old.text, "new"

    replica = Replica(Book)
    add(replica, "ab")
    index = visit(replica)
    snapshot, replica = await replica.snapshot(), Replica(Second)
    replica.machine.restore(snapshot)
    await replica.upgrade(2)
    await replica.restart()
    assert (replica.state.title, replica.state.text._letters, replica.state._visits.last) == ("new", 2, index)
