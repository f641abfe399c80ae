"""The checks for lossless values and complete data change no outcome, and accept ordinary records."""

import dataclasses
import functools
import inspect
import random
import re
import runpy
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID

import pytest
from msgspec import Meta, msgpack

from raftify_ffi import InvalidArgument, Json
from raftify_ffi._classes.definition.arguments import ArgumentCodec
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._values.codec.compare import identical
from raftify_ffi._values.codec.complete import CompletenessCheck
from raftify_ffi._values.codec.lossless import LosslessEncoder
from raftify_ffi._values.codec.result_encoder import ResultEncoder
from raftify_ffi._values.codec.validation import keeps_shape
from raftify_ffi._values.codec.value_codec import Codec
from raftify_ffi._values.types.annotations import Kind, analyze_type
from support.replicated.generated_types import Colour, fingerprint
from support.replicated.replica import Replica, holder_of
from support.replicated.seeded_types import ORDINARY_RECORDS, Sample, basic_types, mutated, nested_type, scalar_unions

VALUES_PER_TYPE = 16
TYPES_PER_SEED = 20


@functools.cache
def state_in_format(format: int) -> Any:
    return Replica(holder_of(int), format=format).state


def outcome(function: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return fingerprint(function(*arguments))
    except Exception as error:
        return type(error), re.sub("0x[0-9a-f]+", "", str(error))


def outcomes(kind: Kind, values: Iterator[Any], encodings: list[bytes]) -> Iterator[Any]:
    arguments = ArgumentCodec(inspect.signature(lambda self, value: None), {"value": kind})
    results = ResultEncoder(kind)
    codec = Codec(kind)

    for value in values:
        yield outcome(arguments.write, (value,), {})
        yield outcome(results.encode, value, state_in_format(1))
        yield outcome(results.encode, value, state_in_format(2))
        yield outcome(codec.encode_zones, value)
        yield outcome(lambda one: codec.restore(codec.encode(one)), value)
    for data in encodings:
        yield outcome(arguments.read, b"\x81\xa5value" + data, state_in_format(2))


def compare_with_conversion(sample: Sample, seed: int, count: int = VALUES_PER_TYPE) -> None:
    try:
        kind = analyze_type(sample.annotation)
    except TypeError:
        return
    codec = Codec(kind)
    rng = random.Random(seed)
    seeds = range(seed * count, (seed + 1) * count)

    encodings = []
    for value in map(sample.value, seeds):
        if (data := codec.encode_lossless(value)) is not None:
            assert data == codec.encode(value), kind.text
            assert identical(value, codec.restore(data)), kind.text
        try:
            data = codec.encode(value)
        except AttributeError, TypeError, ValueError, OverflowError:
            continue
        encodings += [data, mutated(rng, data), mutated(rng, data)]

    checked = list(outcomes(kind, map(sample.value, seeds), encodings))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LosslessEncoder, "accepts", lambda self, value: False)
        patch.setattr(CompletenessCheck, "is_complete", lambda self, data: False)
        assert checked == list(outcomes(kind, map(sample.value, seeds), encodings)), kind.text


@pytest.mark.parametrize("seed", [0])
def test_the_checks_change_no_outcome_for_any_scalar_container_or_record(seed: int) -> None:
    for number, sample in enumerate(basic_types()):
        compare_with_conversion(sample, 1000 * seed + number)


@pytest.mark.parametrize("seed", [0])
def test_the_checks_change_no_outcome_for_unions_of_scalars(seed: int) -> None:
    for number, sample in enumerate(scalar_unions()):
        compare_with_conversion(sample, 1000 * seed + number, count=6)


@pytest.mark.parametrize("seed", range(2))
def test_the_checks_change_no_outcome_for_nested_types(seed: int) -> None:
    for number in range(seed * TYPES_PER_SEED, (seed + 1) * TYPES_PER_SEED):
        compare_with_conversion(nested_type(number), number)


@dataclasses.dataclass
class Line:
    price: Decimal


@dataclasses.dataclass
class Order:
    lines: list[Line]


@pytest.mark.parametrize("record", ORDINARY_RECORDS)
def test_an_ordinary_record_passes_both_checks(record: str) -> None:
    fields = {
        "a": (UUID, UUID(int=1)),
        "colour": (Colour, Colour.RED),
        "placed_at": (datetime, datetime(2030, 1, 1, tzinfo=UTC)),
        "lines": (list[Line], [Line(Decimal("1.50"))]),
        "count": (Annotated[int, Meta(ge=0)], 3),
        "position": (tuple[float, float] | None, (0.5, 1.0)),
        "extra": (dict[str, Json], {"sizes": [1, None]}),
    }
    annotation = ORDINARY_RECORDS[record]([(name, declared) for name, (declared, _) in fields.items()])
    cls = getattr(annotation, "__origin__", annotation)
    value = cls(**{name: item for name, (_, item) in fields.items()})

    kind = analyze_type(annotation)
    codec = Codec(kind)
    data = msgpack.encode(value)
    assert codec.lossless.encode(value) == data
    assert codec.is_complete(data)
    assert keeps_shape(kind.info) is not kind.hooks


def test_the_sets_of_a_record_with_a_field_outside_of_init_are_sorted() -> None:
    count = ("count", int, dataclasses.field(init=False, default_factory=int))
    cls = dataclasses.make_dataclass("Group", [("members", set[int]), count])

    data = signature_of(holder_of(cls).put).write((cls({7, 8}),), {})
    assert msgpack.decode(data) == {"value": {"members": [7, 8], "count": 0}}


def test_a_class_that_is_redefined_before_the_first_call_is_another_type(monkeypatch: pytest.MonkeyPatch) -> None:
    holder = holder_of(Order)
    redefined = dataclasses.make_dataclass("Line", [("price", Decimal), ("tax", int)])
    monkeypatch.setitem(globals(), "Line", redefined)

    with pytest.raises(InvalidArgument, match=r"Line\.tax, which the declared type does not have"):
        signature_of(holder.put).write((Order([redefined(Decimal(1), 2)]),), {})


SCRIPT = """
from dataclasses import dataclass
from uuid import UUID
from support.replicated.replica import holder_of

@dataclass
class User:
    id: "UUID"

Holder = holder_of(User)
"""


def test_a_call_is_encoded_after_the_module_of_its_types_is_gone(tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    names = runpy.run_path(str(script))

    user = names["User"](UUID(int=1))
    assert signature_of(names["Holder"].put).write((user,), {}) == msgpack.encode({"value": user})
