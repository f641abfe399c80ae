"""A dataclass that has both slots and a `__dict__` is accepted as an argument from library format 8 on."""

from dataclasses import dataclass
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Refused
from raftify_ffi._formats import MIXED_SLOTS_FORMAT
from support.replicated.replica import Replica, holder_of


@dataclass(slots=True)
class Entity:
    id: int = 0


@dataclass
class Customer(Entity):
    name: str = ""


@dataclass
class Named:
    name: str = ""


@dataclass(slots=True)
class Supplier(Named):
    id: int = 0


@pytest.mark.parametrize("cls", [Customer, Supplier])
def test_the_argument_is_accepted_and_older_entries_stay_refused(cls: Any) -> None:
    holder, value = holder_of(cls), cls(id=7, name="Ann")
    replica = Replica(holder, format=MIXED_SLOTS_FORMAT - 1)
    with pytest.raises(Refused, match="unknown or missing: id"):
        replica.call(holder.put, value)

    replica.format = MIXED_SLOTS_FORMAT
    replica.call(holder.put, value)
    assert replica.call(holder.get) == value


@pytest.mark.parametrize("cls", [Customer, Supplier])
@pytest.mark.parametrize("fields", [{"id": 7}, {"name": "Ann"}, {"id": 7, "name": "Ann", "age": 3}])
def test_a_call_must_still_have_exactly_the_fields(cls: Any, fields: dict[str, Any]) -> None:
    replica = Replica(holder_of(cls), format=MIXED_SLOTS_FORMAT)
    with pytest.raises(Refused, match="unknown or missing"):
        replica.apply(replica.machine.interface.beginning("put") + msgpack.encode({"value": fields}))
