"""`raftify_cli call`, `query` and `watch`: the methods of a class by their names, with arguments as they were typed."""

import asyncio
import json
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pytest

from raftify_ffi import Json, RaftTimeout, Replicated, Since, command
from raftify_ffi._classes.definition.description import MethodDescription, description_of
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._values.types.annotations import analyze_type
from raftify_ffi._values.types.type_text import type_of
from raftify_ffi.cli import _calls, _decode, _queues
from raftify_ffi.cli._exit import CliError, ExitCode, outcome_hint
from raftify_ffi.testing import RaftClusters
from support.client.cli_calls import Bank, Colour, Point
from support.running.cli_runner import answer, failure, raftify_cli
from support.state_machines.classes_with_parts import Shop


class Options(TypedDict):
    must: int
    may: NotRequired[str]


class Pair(NamedTuple):
    left: int
    right: str


class Shape(msgspec.Struct, tag=True):
    size: int


class Renamed(msgspec.Struct, rename={"a": "a-b c"}):
    a: int


def methods() -> dict[str, MethodDescription]:
    return {method.name: method for method in description_of(interface_of(Bank)).methods}


# ---- types and arguments


@pytest.mark.parametrize(
    "annotation",
    [
        int,
        str | None,
        dict[str, list[int]],
        dict[tuple[int, str], frozenset[float]],
        tuple[int, ...],
        tuple[()],
        Colour,
        Literal["x", 3, -2],
        Point,
        list[Point] | None,
        Options,
        Shape,
        Renamed,
        Annotated[int, msgspec.Meta(ge=0, lt=5)],
        Annotated[str, msgspec.Meta(pattern="^[a-z)]*$", max_length=3)],
        Annotated[datetime, msgspec.Meta(tz=True)] | None,
        Annotated[list[UUID], msgspec.Meta(max_length=3)],
    ],
)
def test_the_text_of_a_type_makes_the_same_type(annotation: Any) -> None:
    text = analyze_type(annotation).text
    assert analyze_type(type_of(text)).text == text


class Tagged(msgspec.Struct, tag=True, array_like=True):
    size: int


@dataclass(frozen=True)
class Frozen:
    size: int


class Key(NamedTuple):
    frozen: Frozen


Later = Annotated[Literal["later"], Since(2).values("later")]


@pytest.mark.parametrize("exact_keys", [False, True])
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Literal[True], True),
        (Literal[False, 1, "a"], False),
        (Literal["a", None], None),
        (list[Literal["a", None] | None], ["a", None]),
        (dict[Literal[True, None], int], {True: 1, None: 2}),
        (Pair | Annotated[int, msgspec.Meta(ge=0)], Pair(1, "a")),
        (tuple[()] | None, ()),
        (set[Frozen], {Frozen(1)}),
        (dict[Key, int], {Key(Frozen(1)): 2}),
        (Tagged | Frozen, Frozen(1)),
        (list[Later], []),
        (dict[str, Later], {}),
        *((TypedDict("Odd", {name: int, "z": str}), {name: 1, "z": ""}) for name in ("Re: a", 'a "b"', "a\nb", "null")),
    ],
)
def test_the_text_of_a_type_is_enough_to_read_and_write_its_values(
    annotation: Any, value: Any, exact_keys: bool
) -> None:
    kind = type_of(analyze_type(annotation, 1).text, exact_keys=exact_keys)
    data = msgspec.msgpack.encode(value)
    assert msgspec.msgpack.encode(msgspec.msgpack.decode(data, type=kind)) == data


def test_a_set_may_hold_a_model_with_unset_fields() -> None:
    data = msgspec.msgpack.encode([{"__unset__": ["size"], "size": 0}])
    kind = type_of("set[{__unset__?: list[str], size: int}]")
    assert msgspec.msgpack.encode(msgspec.msgpack.decode(data, type=kind)) == data


def test_fields_that_are_sent_without_names_are_a_tuple() -> None:
    assert type_of(analyze_type(Pair).text) == tuple[int, str]


@pytest.mark.parametrize("text", ["int | ", "list[int", "complex", "int]", '"a', "{a int}", "{a", "int(ge)"])
def test_text_that_is_no_type_is_named(text: str) -> None:
    with pytest.raises(ValueError, match=r".+"):
        type_of(text)


@pytest.mark.parametrize(
    ("name", "arguments", "named", "values"),
    [
        ("deposit", ["10", "10"], None, {"who": "10", "amount": 10}),
        ("deposit", ["null", "-5"], None, {"who": "null", "amount": -5}),
        ("deposit", ['{"a": 1}'], '{"amount": 3, "note": "a=b"}', {"who": '{"a": 1}', "amount": 3, "note": "a=b"}),
        ("deposit", ["-o"], '{"note": null}', {"who": "-o", "note": None}),
        ("withdraw", [], '{"amount": 1, "who": "5"}', {"who": "5", "amount": 1}),
    ],
)
def test_text_stays_text_and_numbers_become_numbers(
    name: str, arguments: Sequence[str], named: str | None, values: dict[str, Any]
) -> None:
    found = _calls.values_of(methods()[name], arguments, named)
    assert {key: value for key, value in found.items() if not isinstance(value, msgspec.Raw)} == values


@pytest.mark.parametrize(
    ("name", "arguments", "named", "said"),
    [
        ("deposit", [], None, "who is missing"),
        ("deposit", ["ann", "ten"], None, "amount must be int, not 'ten'"),
        ("deposit", ["ann", "1.5"], None, "amount must be int, not '1.5'"),
        ("deposit", ["ann", "007"], None, "amount must be int, not '007'"),
        ("deposit", ["ann", "1", "-o"], None, "unexpected extra argument '-o'; options must come before ADDR"),
        ("deposit", ["ann"], '{"who": "bob"}', "who is given twice"),
        ("deposit", ["ann"], '{"what": 1}', "unknown argument 'what'"),
        ("deposit", ["ann"], '{"amount": "1"}', 'invalid value "1" for amount: Expected `int`, got `str`'),
        ("deposit", ["ann"], "[1]", "expected a JSON object"),
        ("deposit", ["\udcff"], None, "invalid value '\\udcff' for who: "),
    ],
)
def test_a_wrong_argument_is_named_with_the_signature(
    name: str, arguments: Sequence[str], named: str | None, said: str
) -> None:
    with pytest.raises(CliError) as caught:
        _calls.values_of(methods()[name], arguments, named)
    assert caught.value.code == ExitCode.USAGE
    assert caught.value.message.endswith("; the method is deposit(who: str, amount: int, note: None | str) -> int")
    assert said in caught.value.message


@pytest.mark.parametrize(
    ("points", "cause"), [('[{"x": 1,}]', "trailing comma"), ('[{"x": 1, "label": 2}]', "`$[0].label`")]
)
def test_the_cause_of_a_json_error_comes_before_any_type(points: str, cause: str) -> None:
    with pytest.raises(CliError) as caught:
        _calls.values_of(methods()["echo"], ["2026-01-02T03:04:05Z", "1", "red", points], None)
    assert caught.value.message.index(cause) < caught.value.message.index("x: int")


def test_a_result_is_json_whatever_is_in_it() -> None:
    value = {(1, "a"): b"\xff", date(2026, 1, 2): {3}, "n": float("nan"), "p": Point(1), 5: Decimal("1.10")}
    shown = _calls.plain(value)
    assert shown == {
        '[1,"a"]': {"base64": "/w=="},
        "2026-01-02": [3],
        "n": {"float": "NaN"},
        "p": {"x": 1, "label": None},
        "5": "1.10",
    }
    json.dumps(shown, allow_nan=False)


# ---- on a cluster


async def test_the_methods_of_a_part_are_called_with_its_path(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Shop, nodes=1)

    async def cli(what: str, at: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(
            raftify_cli, tmp_path, what, "--timeout", "60", "--at", at, cluster.addrs[1], *arguments
        )

    at = '["shelves", 5, "locks", [1, 2]]'
    assert answer(await cli("call", at, "claim", "ann", "60")) > 0
    assert answer(await cli("query", at, "owner")) == "ann"
    assert '\'["locks", "report"]\'' in failure(await cli("call", "locks", "owner"), ExitCode.USAGE)
    assert "Shop has no part 'lock'" in failure(await cli("call", '["lock"]', "owner"), ExitCode.REJECTED)
    assert "Lock has no method 'take'; available methods: claim(" in failure(
        await cli("call", '["till"]', "take"), ExitCode.USAGE
    )


#: Its text is also that of a record with two fields.
Ambiguous = TypedDict("Ambiguous", {"a: b, c": int})


class Echo(Replicated):
    @command
    def value(self, value: Json) -> Json:
        return value

    @command
    def text(self, text: str) -> str:
        return text

    @command
    def flags(self, done: Literal[True], kind: Literal["a", None]) -> tuple[Literal[True], Literal["a", None]]:
        return done, kind

    @command
    def ambiguous(self) -> Ambiguous:
        return {"a: b, c": 1}


async def test_the_result_of_an_applied_command_is_shown(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Echo, nodes=1)

    async def call(*arguments: str) -> Any:
        return answer(
            await asyncio.to_thread(raftify_cli, tmp_path, "call", "--timeout=60", cluster.addrs[1], *arguments)
        )

    assert await call("flags", "true", "a") == [True, "a"]
    assert await call("flags", "true", "null") == [True, None]
    assert await call("ambiguous") == {"a: b, c": 1}


async def test_a_file_for_a_json_argument_must_hold_json(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Echo, nodes=1)

    async def call(*arguments: str, stdin: bytes = b"") -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(raftify_cli, tmp_path, "call", "--timeout=60", *arguments, stdin=stdin)

    addr = cluster.addrs[1]
    for data in (b"", b"\n", b"// flags\n{}", b"a: 1", b'"open', "{}".encode("utf-16")):
        assert "for value: " in failure(await call("--file=-", addr, "value", stdin=data), ExitCode.USAGE)
    assert answer(await call("--file=-", addr, "value", stdin=b'"dark"\n')) == "dark"
    assert answer(await call("--file=-", addr, "text", stdin=b"// flags\n")) == "// flags\n"
    assert answer(await call(addr, "value", "dark")) == "dark"


def test_dates_are_read_with_their_zone() -> None:
    given = ["2026-01-02T03:04:05+01:00", "1", "red", "[]", "", "1", "1", "{}"]
    when = _calls.values_of(methods()["echo"], given, None)["when"]
    assert when == datetime(2026, 1, 2, 2, 4, 5, tzinfo=UTC)


def test_infinities_stay_apart_from_none_and_from_text() -> None:
    values = [float("inf"), float("-inf"), float("nan"), None, "Infinity", 1.5]
    expected = [{"float": "Infinity"}, {"float": "-Infinity"}, {"float": "NaN"}, None, "Infinity", 1.5]
    assert _calls.plain(values) == _decode.jsonable(values) == json.loads(_queues._input_of(values)) == expected


@pytest.mark.parametrize(("committed", "said"), [(None, "outcome unknown"), (False, "safe to retry")])
def test_a_timeout_says_whether_a_retry_is_safe(committed: bool | None, said: str) -> None:
    assert said in outcome_hint(RaftTimeout("timed out", committed=committed))
    assert outcome_hint(RaftTimeout("committed, but not applied yet", committed=True)) == ""
