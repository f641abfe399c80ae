"""Runs a migration on a machine that has no node, to find out whether it would give every member the same state."""

from contextlib import aclosing
from typing import Final, NamedTuple

from ..._apply.faults import is_node_fault
from ..._bridge.recording import Recording
from ..._checks.mistakes.upgrade_calls import UpgradeCalls
from ..._checks.releases.log_replay import LogReplay
from ..._machine.base import Machine
from ..._util.escape import escape

_ADVICE: Final = (
    "Every node runs `upgrade` separately. Derive each value from the old data, for example with uuid5() or sorted(), or use "
    "self.raft.now and self.raft.random. For other values, add the field with the default None, and backfill it with a command"
)
DIFFERENT_STATES: Final = (
    "`upgrade` has built different states from the same data, so it depends on the clock, random values, the order of a set "
    f"or the environment. {_ADVICE}"
)


class Rehearsed(NamedTuple):
    #: Why the version must not be activated, or `""`.
    obstacle: str
    #: What the activation has raised.
    error: Exception | None


async def replay_until(machine: Machine, recording: Recording, index: int) -> None:
    """Gives a blank machine the state at this index, or at the end of the recording."""
    replay = LogReplay(machine, recording)
    await replay.restore()
    async with aclosing(replay.apply_entries(until=index)) as entries:
        async for entry in entries:
            if entry.error is not None and is_node_fault(entry.error):
                raise entry.error


async def rehearse_upgrade(machine: Machine, version: int, format: int) -> Rehearsed:
    old, error = machine.interface, None
    calls = machine.node_host.mistake_checks = UpgradeCalls()
    try:
        await machine.upgrade(version, machine.index + 1, format)
    except Exception as raised:
        error = raised
    else:
        calls.check_dates(old, machine.interface, machine.state)

    if not calls.problems:
        return Rehearsed("", error)
    silencing = "If a call does not affect the data, add `# raftify: ignore[call]` to its line"
    problem = escape(calls.problems[0])
    return Rehearsed(f"`upgrade` would give the members different states. {problem}. {_ADVICE}. {silencing}", error)
