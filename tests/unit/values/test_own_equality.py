"""Defaults whose handwritten `__eq__` accepts only their own class."""

from dataclasses import dataclass, field
from typing import Annotated

import pytest
from msgspec import Struct, msgpack
from msgspec.inspect import type_info

from raftify_ffi import RaftServiceClient, Replicated, Since, command, query
from raftify_ffi._checks.releases.hashing.code_walk import any_constant
from raftify_ffi._values.types.additions import NotDefault, additions_in, strip
from raftify_ffi._values.widening.converters import widening
from support.harness import one_node


@dataclass(frozen=True)
class Currency:
    code: str

    def __eq__(self, other):
        return self.code.upper() == other.code.upper()

    def __hash__(self):
        return hash(self.code.upper())


class CurrencyFactory:
    code = "EUR"
    __hash__ = None

    def __call__(self):
        return Currency(self.code)

    def __eq__(self, other):
        return self.code == other.code


EURO = Currency("EUR")


@dataclass
class Price:
    currency: Currency = EURO
    paid_in: Currency = field(default_factory=CurrencyFactory())


class Offer(Struct):
    currency: Currency = EURO
    paid_in: Currency | None = None


@dataclass(frozen=True)
class Fee:
    currency: Annotated[Currency | None, Since(2)] = None


class Shop(Replicated):
    currency: Currency | None = EURO

    @command
    def sell(self, currency: Currency = EURO) -> Price:
        self.currency = currency
        return Price(currency)

    @query
    def offer(self, currency: Currency | None = EURO) -> tuple[Price, Offer]:
        return Price(), Offer(paid_in=currency)


async def test_members_and_clients_call_and_watch_a_class_with_such_defaults(tmp_path, caplog):
    async with one_node(tmp_path, Shop()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            assert await caller.call(Shop.sell) == Price()
            assert await caller.call(Shop.offer) == (Price(), Offer(paid_in=EURO))
            assert await anext(caller.watch(Shop.offer, None)) == (Price(), Offer())
        await raft.snapshot()
    assert "has no attribute" not in caplog.text


def test_a_record_with_such_defaults_is_converted_to_another_class():
    assert widening(Price, Offer)(Price()) == Offer(paid_in=EURO)
    assert widening(Price, Price | None)(Price()) == Price()

    @dataclass
    class OldPrice:
        currency: Currency
        paid_in: Currency

    assert widening(OldPrice, Price)(OldPrice(EURO, EURO)) == Price()


def test_such_a_value_differs_from_the_default_of_an_added_field():
    with pytest.raises(NotDefault):
        strip(msgpack.encode(Fee(EURO)), additions_in(type_info(Fee)), only_defaults=True)
    assert any_constant(Fee(EURO)) != any_constant(Fee())
