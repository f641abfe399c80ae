"""Describes differences between the members' states, replaced states and unfinished repairs, from the JSON of a status."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from .._util.escape import escape

REPAIR_ADVICE: Final = "Find out which node is right (the majority can be wrong), fix the cause, and run"
ACKNOWLEDGE_ADVICE: Final = (
    "A replaced state may be the right one. Recover what you need from its backup, and then clear the report"
)


def repair_command(addr: str) -> str:
    return f"raftify_cli repair {addr} --from NODE"


def nodes(ids: Sequence[int]) -> str:
    return f"node{'s' * (len(ids) != 1)} {', '.join(map(str, ids))}"


def describe(difference: Mapping[str, Any]) -> str:
    where = f" in {escape(difference['label'])}" if difference["label"] else ""
    return f"states differ{where} at index {difference['index']}: {' versus '.join(map(nodes, difference['groups']))}"


def known(status: Mapping[str, Any] | None) -> list[str]:
    """Describes each difference that this node knows of."""
    return [describe(one) for one in ((status or {}).get("verification") or {}).get("differences", ())]


def describe_replaced(node: int, state: Mapping[str, Any]) -> str:
    return (
        f"node {node} gave up its state at index {state['index']} for a snapshot from node {state['source']} while "
        f"the states differed; its backup is {escape(state['backup'])}"
    )


def replaced(statuses: Iterable[Mapping[str, Any]]) -> list[str]:
    """Describes each replaced state that has not been acknowledged."""
    return [
        describe_replaced(status["node_id"], state)
        for status in statuses
        for state in (status.get("verification") or {}).get("replaced_states", ())
    ]


def held_back(statuses: Iterable[Mapping[str, Any]]) -> dict[int, str]:
    """Describes the nodes whose state is invalid, with their ways out."""
    return {
        status["node_id"]: f"node {status['node_id']} is held back: {escape(status['error'] or '')}"
        for status in statuses
        if status.get("canary")
    }


def failed_repairs(statuses: Iterable[Mapping[str, Any]]) -> list[str]:
    """Describes why nodes cannot finish a repair."""
    errors = ((status["node_id"], (status.get("repair") or {}).get("error")) for status in statuses)
    return [f"node {node} cannot finish the repair: {error}" for node, error in errors if error]


def unchecked(status: Mapping[str, Any]) -> str:
    """Names the members that keep states from being compared, or returns `""`."""
    waiting = (status.get("verification") or {}).get("waiting_for")
    return f"states are not compared, because of another release or store on {nodes(waiting)}" if waiting else ""
