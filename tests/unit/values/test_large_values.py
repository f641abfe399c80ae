"""A value is measured before it is encoded, and raises `MemoryError` if the process cannot afford that."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, NamedTuple, TypedDict

import msgspec
import pytest
from pydantic import BaseModel

from raftify_ffi import Datastore, Json, Refused, Table, command
from raftify_ffi._util import large_values
from raftify_ffi._values.codec.result_encoder import ResultEncoder
from raftify_ffi._values.types.annotations import analyze_type

MIB = 1 << 20
TEXT = "x" * MIB


@dataclass
class Note:
    text: str | None


class Slotted(msgspec.Struct):
    text: str


class Pair(NamedTuple):
    number: int
    text: str


class Entries(TypedDict):
    text: str


class Model(BaseModel):
    text: str


@pytest.fixture
def little_memory(monkeypatch):
    """As in a container that has 8 MiB left."""
    monkeypatch.setattr(large_values, "resident_limit", lambda: 108 * MIB)
    monkeypatch.setattr(large_values, "resident_memory", lambda: 100 * MIB)


@pytest.mark.usefixtures("little_memory")
@pytest.mark.parametrize("container", [list, tuple], ids=["lossless", "converted"])
@pytest.mark.parametrize(
    ("annotation", "item"),
    [
        (str, TEXT),
        (bytes, TEXT.encode()),
        (Annotated[str, msgspec.Meta(min_length=1)], TEXT),
        (Decimal, Decimal("1" * 2 * MIB)),
        (Note, Note(TEXT)),
        (Slotted, Slotted(TEXT)),
        (Pair, Pair(1, TEXT)),
        (Entries, {"text": TEXT}),
        (Model, Model(text=TEXT)),
        (dict[str, int], {TEXT: 1}),
        (dict[int, str], {1: TEXT}),
        (frozenset[str], frozenset([TEXT])),
        (Annotated[list[str], msgspec.Meta(max_length=1)], [TEXT]),
        (Json, {"a": [TEXT]}),
        (Json, {TEXT: 1}),
    ],
    ids=lambda value: type(value).__name__,
)
def test_every_reference_to_an_object_counts(annotation, item, container):
    encode = ResultEncoder(analyze_type(list[annotation])).encode
    assert len(encode(container([item]))) > MIB
    with pytest.raises(MemoryError, match=r"needs at least [\d,]+ bytes"):
        encode(container([item] * 16))


class Shelf(Datastore):
    rows: Table[int, list[str]]
    texts: tuple[str, ...] = ()

    @command
    def take(self, texts: list[str]) -> None:
        pass

    @command
    def take_one(self, text: str) -> None:
        pass

    @command
    def store(self) -> None:
        self.rows[1] = [TEXT] * 16

    @command
    def assign(self) -> None:
        self.texts = (TEXT,) * 16

    @command
    def give(self) -> list[str]:
        self.rows[1] = []
        return [TEXT] * 16

    @command
    def refuse(self) -> None:
        raise Refused(data=[TEXT] * 16)


@pytest.mark.usefixtures("little_memory")
def test_arguments_rows_fields_results_and_refusals_are_measured():
    shelf = Shelf()
    takes = [lambda: shelf.take([TEXT] * 16), lambda: shelf.take_one(TEXT * 16)]
    for call in (*takes, shelf.store, shelf.assign, shelf.refuse):
        with pytest.raises(MemoryError, match="use several smaller values"):
            call()
    with pytest.raises(MemoryError, match=r"the result of Shelf.give needs more memory .* return it in pages"):
        shelf.give()
    assert (len(shelf.rows), shelf.texts) == (0, ())


def test_measuring_visits_a_shared_object_once_and_survives_a_cycle():
    value = []
    for _ in range(50):
        value = [value, value]
    assert large_values.size_of(value) > 1 << 50

    value.append(value)
    assert large_values.size_of(value) == 0
