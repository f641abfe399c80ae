"""As an argument, a row and a result, a value returns with the same type and zone, or is rejected before it is stored."""

import random

import pytest

from raftify_ffi import Datastore, InvalidArgument, RaftError, Replicated, Table, command
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._classes.definition.zoned_calls import plain_call
from raftify_ffi._values.codec.value_codec import Codec
from support.replicated.datastores import Pair
from support.replicated.replica import Replica
from support.replicated.round_trips import LEAVES, Draw, described, generated_type

pytestmark = pytest.mark.filterwarnings("ignore:.*using the `ReadOnly` qualifier")

TYPES_PER_SEED = 10
VALUES_PER_TYPE = 8
REJECTED = object()


class Store:
    """A class whose commands exchange values with the test through `self.value`."""

    def __init__(self, base, annotation):
        store = self

        class Values(base):
            rows: Table[str, annotation]

            def __init__(self):
                self.rows = Table()

            @command
            def take(self, value: annotation) -> None:
                store.value = value

            @command
            def keep(self) -> None:
                self.rows["key"] = store.value

            @command
            def give(self) -> annotation:
                return store.value

        self.cls = Values
        self.nodes = Pair(Values) if base is Datastore else Replica(Values, format=10)

    def as_argument(self, value):
        try:
            self.nodes.call(self.cls.take, value)
        except InvalidArgument:
            return REJECTED
        return self.value

    def as_row(self, value):
        self.value = value
        before = list(self.nodes.state.rows.entries())
        try:
            self.nodes.call(self.cls.keep)
        except TypeError, RaftError:
            assert list(self.nodes.state.rows.entries()) == before
            return REJECTED
        return self.nodes.state.rows["key"]

    def as_result(self, value):
        self.value = value
        try:
            return self.nodes.call(self.cls.give)
        except TypeError, RaftError:
            return REJECTED

    def as_plain_result(self, value):
        """For a caller that asks for no zones, and cannot decode them."""
        self.value = value
        signature = signature_of(self.cls.give)
        call = plain_call(self.nodes.encode(self.cls.give))
        (result,) = self.nodes.commit(call) if isinstance(self.nodes, Pair) else [self.nodes.apply(call)]
        return Codec(signature.result_kind).read_result(result)


def check(sample, seed):
    for base in (Datastore, Replicated):
        try:
            store = Store(base, sample.annotation)
        except TypeError as error:
            if base is Replicated and "Any is not supported" in str(error):
                continue
            raise

        for number in range(VALUES_PER_TYPE):
            draw = Draw(f"{seed} {number}")
            value = sample.make(draw)
            expected = described(value)
            where = f"{base.__name__}, {signature_of(store.cls.give).text}: {value!r}"

            argument, row, result = store.as_argument(value), store.as_row(value), store.as_result(value)
            for found in (argument, row) if draw.may_be_converted else (argument, row, result):
                assert draw.is_doubtful if found is REJECTED else described(found) == expected, where
            assert described(value) == expected, where

            if row is not REJECTED:
                assert described(store.as_result(row)) == expected, where
                store.as_plain_result(row)


@pytest.mark.parametrize("seed", [0])
def test_a_value_without_parts_returns_as_it_was_or_is_rejected(seed):
    for number, sample in enumerate(LEAVES):
        check(sample, f"{seed} {number}")


@pytest.mark.parametrize("seed", range(2))
def test_a_nested_value_returns_as_it_was_or_is_rejected(seed):
    rng = random.Random(seed)
    for number in range(TYPES_PER_SEED):
        check(generated_type(rng), f"{seed} {number}")
