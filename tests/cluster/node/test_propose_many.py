"""`propose_many`: one wait for several commands, whatever the outcome of each."""

import asyncio
from pathlib import Path

import pytest

from support.harness import nodes_in_one_loop
from support.state_machines.stores import AsyncKeyValue, KeyValue


@pytest.mark.parametrize("kind", [KeyValue, AsyncKeyValue])
async def test_each_of_many_calls_at_once_gets_its_own_results_in_order(tmp_path: Path, kind: type[KeyValue]) -> None:
    async with nodes_in_one_loop(tmp_path, 3, kind) as rafts:

        async def many(who: int) -> list[bytes]:
            return await rafts[who % 3].propose_many([f"m{who}={i}".encode() for i in range(who * 7 + 1)])

        async def single(who: int) -> bytes:
            return await rafts[who % 3].propose(f"s{who}=x".encode())

        answers = await asyncio.gather(*(call(who) for who in range(12) for call in (many, single)))
        for who in range(12):
            assert answers[2 * who] == [b"", *(str(i).encode() for i in range(who * 7))]
            assert answers[2 * who + 1] == b""
