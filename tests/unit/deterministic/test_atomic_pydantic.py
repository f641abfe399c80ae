"""pydantic models in atomic classes."""

import copy
import random
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import AwareDatetime, BaseModel, Field, ValidationError

from raftify_ffi import Refused, Replicated, Table, command
from raftify_ffi._tables.byte_table import ByteTable
from support.replicated.digest_passes import differences
from support.replicated.models import described
from support.replicated.replica import Replica


class Limits(BaseModel, frozen=True):
    most: int = 5
    names: tuple[str, ...] = ()


class Line(BaseModel):
    count: int = 1


class Order(BaseModel, validate_assignment=True):
    total: float = Field(default=0, ge=0)
    note: str | None = None
    lines: list[Line] = []
    labels: set[str] = set()
    placed: AwareDatetime | None = None


#: Each takes the state, a key and a number.
STEPS: dict[str, Any] = {
    "put": lambda state, key, number: state.orders.update({key: Order(lines=[Line()] * (number % 2))}),
    "read": lambda state, key, number: state.orders[key].model_dump(),
    "delete": lambda state, key, number: state.orders.pop(key),
    "total": lambda state, key, number: setattr(state.orders[key], "total", str(number - 1)),
    "default": lambda state, key, number: setattr(state.orders[key], "note", None),
    "time": lambda state, key, number: setattr(state.orders[key], "placed", f"2027-01-02T03:04:05+0{number}:00"),
    "append": lambda state, key, number: state.orders[key].lines.append(Line()),
    "count": lambda state, key, number: [setattr(line, "count", number) for line in state.orders[key].lines],
    "label": lambda state, key, number: state.orders[key].labels.add(str(number)),
    "limit": lambda state, key, number: setattr(state, "limits", state.limits.model_copy(update={"most": number})),
}


def follow(state: Any, steps: list[tuple[str, int, int]]) -> None:
    for name, key, number in steps:
        STEPS[name](state, key, number)


class Shop(Replicated, atomic=True):
    orders: Table[int, Order]
    limits: Limits = Limits()

    def __init__(self) -> None:
        self.orders = Table()

    @command
    def follow(self, steps: list[tuple[str, int, int]]) -> None:
        follow(self, steps)

    @command
    def spoil(self, what: str) -> None:
        self.orders[0].note = "changed"
        if what == "field":
            self.limits = self.limits.model_copy(update={"names": ["a list"]})
        elif what == "row":
            self.orders[0].lines.append("text")  # type: ignore[arg-type]
        else:
            raise Refused("no")


def contents(state: Any) -> Any:
    orders = [(key, order.model_dump(), order.model_dump(exclude_unset=True)) for key, order in state.orders.items()]
    return sorted(orders), described(state.limits)


@pytest.mark.parametrize("seed", range(2))
async def test_replicas_and_direct_calls_match_a_dict_of_models(seed: int) -> None:
    rng = random.Random(seed)
    replica, restarted, direct = Replica(Shop, format=7), Replica(Shop, format=7), Shop()
    expected = SimpleNamespace(orders={}, limits=Limits())
    calls = [direct.follow, lambda steps: replica.call(Shop.follow, steps)]
    calls.append(lambda steps: restarted.call(Shop.follow, steps))

    for _ in range(60):
        steps = [(rng.choice([*STEPS, "put"]), rng.randrange(3), rng.randrange(4)) for _ in range(rng.randint(1, 4))]
        try:
            follow(changed := copy.deepcopy(expected), steps)
        except (KeyError, ValidationError) as error:
            for call in calls:
                with pytest.raises(type(error)):
                    call(steps)
        else:
            expected = changed
            for call in calls:
                call(steps)

        if rng.random() < 0.1:
            await restarted.restart()
        assert contents(replica.state) == contents(restarted.state) == contents(direct) == contents(expected)

    assert not await differences(replica.machine.digest, restarted.machine.digest)
    assert await replica.snapshot() == await restarted.snapshot()


@pytest.mark.parametrize(("what", "error"), [("field", "Shop.limits"), ("row", "an invalid row"), ("refuse", "no")])
def test_a_failed_command_is_undone(what: str, error: str) -> None:
    replica = Replica(Shop, format=7)
    replica.call(Shop.follow, [("put", 0, 1)])
    before = contents(replica.state)
    with pytest.raises((TypeError, Refused), match=error):
        replica.call(Shop.spoil, what)
    assert contents(replica.state) == before


def test_an_unchanged_row_is_not_written(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = Replica(Shop, format=7)
    replica.call(Shop.follow, [("put", 0, 1), ("time", 0, 2), ("label", 0, 1), ("label", 0, 2)])

    written = []
    monkeypatch.setattr(ByteTable, "put", lambda table, key, data: written.append(key))
    replica.call(Shop.follow, [("read", 0, 0), ("time", 0, 2)])
    assert not written
    replica.call(Shop.follow, [("default", 0, 0)])  # it only changes `model_fields_set`
    assert len(written) == 1


class Tagged(BaseModel, frozen=True):
    tags: list[str]


class Around(BaseModel, frozen=True):
    line: Line


@pytest.mark.parametrize(
    ("model", "advice"),
    [
        (Line, "declare Line with frozen=True"),
        (Around, "declare Line with frozen=True"),
        (Tagged, r"use tuple\[T, ...\] instead of the list in it"),
    ],
)
def test_a_mutable_model_is_rejected_as_a_field(model: Any, advice: str) -> None:
    with pytest.raises(TypeError, match=f"Store.value is mutable.*{advice}"):
        Replica(type("Store", (Replicated,), {"__annotations__": {"value": model}}, atomic=True))
