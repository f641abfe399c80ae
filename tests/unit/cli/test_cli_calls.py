"""`raftify_cli call`, `query` and `watch`: the methods of a class by their names, with arguments as they were typed."""

from __future__ import annotations

import asyncio
import dataclasses
import enum
import json
import signal
import subprocess
import sys
from collections.abc import Sequence
from datetime import date, datetime, timezone
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import msgspec
import pytest
from child_environment import environment
from cli_runner import answer, failure, raftify_cli
from leader_failures import Failure
from parts import Shop
from processes import Process
from stores import KeyValue
from typing_extensions import NotRequired, TypedDict

from raftify_ffi import RaftTimeout, Refused, Replicated, command, query
from raftify_ffi._replicated.codec.annotations import look
from raftify_ffi._replicated.codec.type_text import type_of
from raftify_ffi._replicated.description import MethodDescription, description_of
from raftify_ffi._replicated.replicated import interface_of
from raftify_ffi.cli import _calls, _decode, _queues
from raftify_ffi.cli._exit import CliError, ExitCode, outcome_hint
from raftify_ffi.testing import RaftClusters

PATIENCE = 60.0


class Colour(enum.Enum):
    RED = "red"
    ODD = 'a | "b", {('


@dataclasses.dataclass
class Point:
    x: int
    label: str | None = None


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


class Bank(Replicated):
    balance: dict[str, int]

    def __init__(self) -> None:
        self.balance = {}

    @command
    def deposit(self, who: str, amount: int = 1, *, note: str | None = None) -> int:
        self.balance[who] = self.balance.get(who, 0) + amount
        return self.balance[who]

    @command
    def withdraw(self, who: str, amount: int) -> int:
        raise Refused("not enough money", code="poor")

    @command
    def echo(
        self,
        when: datetime,
        price: Decimal,
        colour: Colour,
        points: list[Point],
        raw: bytes,
        share: float,
        number: int | None,
        table: dict[int, bytes],
    ) -> tuple[datetime, Decimal, Colour, list[Point], bytes, float, int | None, dict[int, bytes]]:
        return when, price, colour, points, raw, share, number, table

    @command
    def breaks(self) -> None:
        raise KeyError("missing")

    @query
    def total(self) -> int:
        return sum(self.balance.values())

    @query
    def of(self, who: str) -> int:
        return self.balance[who]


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
    text = look(annotation).text
    assert look(type_of(text)).text == text


def test_fields_that_are_sent_without_names_are_a_tuple() -> None:
    assert type_of(look(Pair).text) == tuple[int, str]


@pytest.mark.parametrize("text", ["", "int | ", "list[int", "complex", "int]", '"a', "{a int}", "{a", "int(ge)"])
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
        ("deposit", ["ann"], '{"amount": "1"}', 'amount must be int, not "1"'),
        ("deposit", ["ann"], "[1]", "expected a JSON object"),
        ("deposit", ["\udcff"], None, "who must be str, not '\\udcff'"),
    ],
)
def test_a_wrong_argument_is_named_with_the_signature(
    name: str, arguments: Sequence[str], named: str | None, said: str
) -> None:
    with pytest.raises(CliError) as caught:
        _calls.values_of(methods()[name], arguments, named)
    assert caught.value.code == ExitCode.USAGE
    assert caught.value.message.startswith("deposit(who: str, amount: int, note: None | str) -> int: ")
    assert said in caught.value.message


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


async def test_a_command_is_called_by_its_name(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Bank, nodes=3)
    addrs = ",".join(cluster.addrs.values())

    async def cli(*arguments: str, what: str = "call") -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(raftify_cli, tmp_path, what, "--timeout", "60", *arguments)

    assert answer(await cli("--", addrs, "deposit", "--timeout")) == 1
    assert answer(await cli("--json", '{"note": null}', addrs, "deposit", "ann", "10")) == 10
    assert await cluster.call(Bank.total) == 11
    given = ["2026-01-02T03:04:05Z", "1.10", "red", '[{"x": 1, "label": "ä"}]', "ä", "1", "null", '{"7": "YQ=="}']
    echoed = ["2026-01-02T03:04:05Z", "1.10", "red", [{"x": 1, "label": "ä"}], "ä", 1.0, None, {"7": "a"}]
    assert answer(await cli(addrs, "echo", *given)) == echoed
    assert failure(await cli(addrs, "withdraw", "ann", "10"), ExitCode.REJECTED) == "raftify_cli: not enough money\n"
    assert "KeyError: 'missing'" in failure(await cli(addrs, "breaks"), ExitCode.REJECTED)
    assert "available methods: breaks() -> None; deposit(" in failure(await cli(addrs, "deposits"), ExitCode.USAGE)
    assert answer(await cli(addrs, "total")) == answer(await cli(addrs, "total", what="query")) == 11
    assert failure(await cli(addrs, "of", "bob"), ExitCode.REJECTED) == "raftify_cli: KeyError: 'bob'\n"
    assert "deposit is a command" in failure(await cli(addrs, "deposit", "ann", what="query"), ExitCode.USAGE)


async def test_what_changes_is_shown_line_by_line(tmp_path: Path, raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(Bank, nodes=3)
    command = [sys.executable, "-m", "raftify_ffi.cli", "watch", ",".join(cluster.addrs.values()), "total"]
    with Process(command, tmp_path, environment()) as watching:
        for number in range(3):
            assert await asyncio.to_thread(watching.wait_for_line, "", PATIENCE) == str(number)
            if number == 1:
                await failure.fail(cluster.leader)
            await cluster.call(Bank.deposit, "ann")
        assert await asyncio.to_thread(watching.wait_for_line, "", PATIENCE) == "3"
        watching.interrupt(signal.SIGINT)
        assert await asyncio.to_thread(watching.wait, PATIENCE) == ExitCode.INTERRUPTED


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


class Asked(KeyValue):
    def query(self, data: bytes) -> bytes:
        return self.data.get(data.decode(), "?").encode()


async def test_a_store_of_bytes_is_asked_with_its_own_words(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    async def cli(*arguments: str) -> subprocess.CompletedProcess[str]:
        return await asyncio.to_thread(raftify_cli, tmp_path, *arguments)

    for store in (KeyValue, Asked):
        cluster = await raft_cluster(store, nodes=1)
        (addr,) = cluster.addrs.values()
        said = failure(await cli("call", addr, "deposit", "ann"), ExitCode.REJECTED)
        assert "is not a Replicated class" in said and "for a byte-level store, use: raftify_cli propose" in said
    await cluster.propose("ä=1".encode())
    assert answer(await cli("query", "--data", "ä", addr)) == "1"
    assert "either a query name or --data" in failure(await cli("query", "--data", "a", addr, "b"), ExitCode.USAGE)
    assert "the query is missing" in failure(await cli("watch", addr), ExitCode.USAGE)


def test_dates_are_read_with_their_zone() -> None:
    given = ["2026-01-02T03:04:05+01:00", "1", "red", "[]", "", "1", "1", "{}"]
    when = _calls.values_of(methods()["echo"], given, None)["when"]
    assert when == datetime(2026, 1, 2, 2, 4, 5, tzinfo=timezone.utc)


def test_infinities_stay_apart_from_none_and_from_text() -> None:
    values = [float("inf"), float("-inf"), float("nan"), None, "Infinity", 1.5]
    expected = [{"float": "Infinity"}, {"float": "-Infinity"}, {"float": "NaN"}, None, "Infinity", 1.5]
    assert _calls.plain(values) == _decode.jsonable(values) == json.loads(_queues._input_of(values)) == expected


@pytest.mark.parametrize(("committed", "said"), [(None, "outcome unknown"), (False, "safe to retry")])
def test_a_timeout_says_whether_a_retry_is_safe(committed: bool | None, said: str) -> None:
    assert said in outcome_hint(RaftTimeout("timed out", committed=committed))
    assert outcome_hint(RaftTimeout("committed, but not applied yet", committed=True)) == ""
