"""Every place for an addition, called by every kind of caller, before and after its version is active."""

import asyncio
import itertools
import json
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi.cli._app import app
from support.faults.rolling_deploys import switched, three
from support.polling import TIMEOUT
from support.state_machines.evolving_shop import EXTRA, RECORDS, release

PLACES = [("state", ""), ("argument", ""), *itertools.product(("argument", "result", "nested", "echo"), RECORDS)]
PATHS = [(), ("shelves", "a")]
REFUSED = "refused"
#: Takes the path, the method's name, the kind of record to pass, and the arguments or that record's fields.
Call = Callable[[tuple[str, ...], str, str, dict[str, int]], Awaitable[Any]]


def typed(target: Any, version: int) -> Call:
    """Calls through a member or a client, with the classes of one version."""
    module = release(version)

    async def call(path: tuple[str, ...], name: str, kind: str, values: dict[str, int]) -> Any:
        method = getattr(module.Shelf if path else module.Shop, name)
        named = {"item": getattr(module, kind)(**values)} if kind else values
        try:
            return msgspec.to_builtins(
                await (target.at(*path) if path else target).within(TIMEOUT).call(method, **named)
            )
        except Refused as error:
            return REFUSED if error.code == "raftify.version" else repr(error)

    return call


def command_line(addr: str) -> Call:
    async def call(path: tuple[str, ...], name: str, kind: str, values: dict[str, int]) -> Any:
        named = {"item": list(values.values()) if kind == "Row" else values} if kind else values
        options = ["--timeout", "30", "--json", json.dumps(named), *(["--at", json.dumps(path)] if path else [])]
        done = await asyncio.to_thread(CliRunner().invoke, app, ["call", *options, addr, name])
        if done.exit_code:
            text = str(done.exception)
            return REFUSED if re.search(r"unknown (argument|field) .extra|of length 1", text) else text
        return json.loads(done.stdout)

    return call


def expected(caller: str, is_active: bool, place: str, kind: str, sent: int | None) -> Any:
    if sent and not is_active:
        return REFUSED
    extra = (sent or 0) if place in ("argument", "echo") else EXTRA * is_active
    if place in ("state", "argument"):
        return extra
    record = {"size": 1, "extra": extra}
    if kind == "Keys":
        has_field = bool(extra) and caller != "old client"  # a key has no default
    else:
        has_field = caller != "old client" and (is_active or caller != "CLI")
    if not has_field:
        del record["extra"]
    shown = list(record.values()) if kind == "Row" else record
    return [{"items": {"a": shown}}, None] if place == "nested" else shown


async def wrong_answers(callers: dict[str, Call], is_active: bool) -> dict[str, Any]:
    wrong = {}
    for path in PATHS:
        await callers["member"](path, "fill", "", {})
    for caller, path, (place, kind), how in itertools.product(callers, PATHS, PLACES, ("command", "query")):
        has_argument = place in ("argument", "echo")
        for sent in (None, 5) if has_argument and caller != "old client" else (None,):
            values = ({"size": 1} if has_argument and kind else {}) | ({"extra": sent} if sent else {})
            name = "_".join(filter(None, (place, kind, how)))
            answer = await callers[caller](path, name, kind * has_argument, values)
            if json.loads(json.dumps(answer)) != (right := expected(caller, is_active, place, kind, sent)):
                wrong[f"{caller}: {path} {name}({values})"] = f"{answer} instead of {right}"
    return wrong


@pytest.mark.parametrize("with_cli", [False, pytest.param(True, marks=pytest.mark.deep)])
async def test_every_caller_gets_the_right_values_during_and_after_a_deploy(tmp_path: Path, with_cli: bool) -> None:
    async with three(tmp_path, release(1).Shop) as nodes:
        for path in PATHS:
            await typed(nodes.rafts[1], 1)(path, "fill", "", {})
        member = await nodes.start(1, release(2).Shop)
        async with RaftServiceClient.connect(member.addr) as old, RaftServiceClient.connect(member.addr) as new:
            callers = {"member": typed(member, 2), "old client": typed(old, 1), "new client": typed(new, 2)}
            callers |= {"CLI": command_line(member.addr)} if with_cli else {}
            assert await wrong_answers(callers, is_active=False) == {}
            for number in (2, 3):
                await (await nodes.start(number, release(2).Shop)).wait_for(leader=True, timeout=TIMEOUT)
            await switched(member)
            assert await wrong_answers(callers, is_active=True) == {}
        for number in nodes.peers:
            restarted = await nodes.start(number, release(2).Shop)
            assert await restarted.within(TIMEOUT).call(release(2).Shop.result_Data_query) == release(2).Data(1, EXTRA)
