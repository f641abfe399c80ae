"""Describes differences between the members' states, replaced states and unfinished repairs."""

from collections.abc import Iterable, Sequence
from typing import Final

from .._model.digests import ReplacedState, StateDifference
from .._util.escape import escape
from ._node_status import NodeStatus

REPAIR_ADVICE: Final = "Find out which node is right (the majority can be wrong), fix the cause, and run"
ACKNOWLEDGE_ADVICE: Final = (
    "A replaced state may be the right one. Recover what you need from its backup, and then clear the report"
)


def repair_command(addr: str) -> str:
    return f"raftify_cli repair {addr} --from NODE"


def nodes(ids: Sequence[int]) -> str:
    return f"node{'s' * (len(ids) != 1)} {', '.join(map(str, ids))}"


def describe(difference: StateDifference) -> str:
    where = f" in {escape(difference.label)}" if difference.label else ""
    return f"states differ{where} at index {difference.index}: {' versus '.join(map(nodes, difference.groups))}"


def known(status: NodeStatus) -> list[str]:
    """Describes each difference that this node knows of."""
    return [describe(one) for one in status.verification.differences] if status.verification else []


def describe_replaced(node: int, state: ReplacedState) -> str:
    return (
        f"node {node} gave up its state at index {state.index} for a snapshot from node {state.source} while "
        f"the states differed; its backup is {escape(state.backup)}"
    )


def replaced(statuses: Iterable[NodeStatus]) -> list[str]:
    """Describes each replaced state that has not been acknowledged."""
    return [
        describe_replaced(status.node_id, state)
        for status in statuses
        if status.verification
        for state in status.verification.replaced_states
    ]


def _describe_hold(status: NodeStatus) -> str:
    return f"node {status.node_id} is held back: {escape(status.error or '')}"


def canaries(statuses: Iterable[NodeStatus]) -> dict[int, str]:
    """Describes the nodes whose state is invalid, with their ways out."""
    return {status.node_id: _describe_hold(status) for status in statuses if status.canary}


def outvoted(statuses: Iterable[NodeStatus]) -> dict[int, str]:
    """Describes the nodes that are held back until a repair."""
    return {status.node_id: _describe_hold(status) for status in statuses if status.outvoted}


def failed_repairs(statuses: Iterable[NodeStatus]) -> list[str]:
    """Describes why nodes cannot finish a repair."""
    errors = ((status.node_id, status.repair.error) for status in statuses if status.repair)
    return [f"node {node} cannot finish the repair: {error}" for node, error in errors if error]


def unchecked(status: NodeStatus) -> str:
    """Names the members that keep states from being compared, or returns `""`."""
    waiting = status.verification.waiting_for if status.verification else ()
    return f"states are not compared, because of another release or store on {nodes(waiting)}" if waiting else ""
