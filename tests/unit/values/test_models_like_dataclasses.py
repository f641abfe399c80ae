"""For generated types and values, valid and invalid, a model behaves like a dataclass with the same field."""

import dataclasses
import random
from collections.abc import Callable
from typing import Any

import pytest
from msgspec import msgpack
from pydantic import BaseModel, GetCoreSchemaHandler

from raftify_ffi._classes.definition.replicated import signature_of
from support.replicated.generated_types import fingerprint
from support.replicated.replica import Replica, holder_of
from support.replicated.seeded_types import mutated, nested_type

TYPES_PER_SEED = 5


class Unvalidated(BaseModel):
    """pydantic has no schema for a Struct, and the values must stay as they were generated."""

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: GetCoreSchemaHandler) -> Any:
        return handler(Any)


def outcome(action: Callable[[], Any]) -> Any:
    """The texts of errors differ, because they name the types."""
    try:
        return fingerprint(action().value)
    except Exception as error:
        return type(error)


async def outcomes(cls: Any, create: Callable[[int], Any], seed: int) -> list[Any]:
    holder = holder_of(cls)
    replica = Replica(holder)
    rng = random.Random(seed)

    def stored_by(arguments: bytes) -> Any:
        replica.apply(replica.machine.interface.beginning("put") + arguments)
        return replica.state.values["a"]

    def written(number: int) -> bytes:
        return signature_of(holder.put).write((create(number),), {})

    def with_mutated_field(number: int) -> bytes:
        prefix = msgpack.encode({"value": {"value": None}})[:-1]
        return prefix + mutated(rng, written(number).removeprefix(prefix))

    found = []
    for number in range(8):
        found.append(outcome(lambda number=number: stored_by(written(number))))
        found.append(outcome(lambda number=number: stored_by(with_mutated_field(number))))

        replica.state.values["a"] = create(number)
        found.append(outcome(lambda: replica.call(holder.get)))
        try:
            await replica.restart()
            found.append(outcome(lambda: replica.state.values["a"]))
        except TypeError:
            found.append("no snapshot")
    return found


async def compare(seed: int) -> None:
    sample = nested_type(seed, version=1)
    plain = dataclasses.make_dataclass("Plain", [("value", sample.annotation)])
    model: Any = type(
        "Model", (Unvalidated,), {"__annotations__": {"value": sample.annotation}, "__module__": __name__}
    )

    try:
        expected = await outcomes(plain, lambda number: plain(sample.value(number)), seed)
    except TypeError:
        with pytest.raises(TypeError):
            holder_of(model)
        return
    assert await outcomes(model, lambda number: model.model_construct(value=sample.value(number)), seed) == expected


@pytest.mark.parametrize("seed", range(1))
async def test_a_model_accepts_rejects_and_restores_the_same_values(seed: int) -> None:
    for number in range(TYPES_PER_SEED):
        await compare(seed * TYPES_PER_SEED + number)
