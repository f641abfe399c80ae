"""Helpers that the `test_large_commands.py` files share."""

from typing import Any

from msgspec import msgpack

from raftify_ffi import Refused, Replicated
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._model.prepare import WAIT, PrepareBatch, Proposal, Verdict
from raftify_ffi._model.store import placed

MIB = 1 << 20


def machine_of(state: Replicated, quota: int | None) -> DeterministicMachine:
    machine = DeterministicMachine(state)
    machine.apply(machine.bootstrap.entry, placed(1, False, NEWEST_FORMAT)(1, 1, 0.0))
    machine.size.set_limit(quota, quota is not None)
    return machine


def call(cls: str, method: str, /, *path: str, **arguments: Any) -> bytes:
    return msgpack.encode([cls, 1, method, arguments, *([path] if path else [])])


def write(values: dict[str, bytes | None], name: str = "d", ttl: float = 0) -> bytes:
    ttls = dict.fromkeys(values, ttl) if ttl else {}
    return call("Dicts", "write", "dicts", name=name, values=values, versions={}, ttls=ttls)


def verdicts(machine: DeterministicMachine, *commands: bytes, full: bool = False) -> list[Verdict]:
    batch = PrepareBatch([Proposal(one, None) for one in commands], 0.0, 1, NEWEST_FORMAT, full, 0, lambda: None)
    return machine.judge(batch, machine.frees_space)


def outcomes(machine: DeterministicMachine, *commands: bytes, full: bool = False) -> list[object]:
    return [
        "logged"
        if isinstance(one, bytes)
        else one.code
        if isinstance(one, Refused)
        else "wait"
        if one is WAIT
        else "quota"
        for one in verdicts(machine, *commands, full=full)
    ]
