"""The warning for a release that replays its own log to another state (S47, checked replay)."""

from ..._classes.definition.datastore_hints import Benefit, with_hint
from ..._classes.definition.interface import Interface
from ..._classes.host.findings import Check, Finding
from .silencing import is_state_field_silenced


def differing_replay(interface: Interface, label: str, index: int) -> list[Finding]:
    """`label` is that of the digest's part, such as `Desk.tickets`."""
    if is_state_field_silenced(Check.REPLAY, interface, label.partition(".")[2]):
        return []

    problem = f"the same release has replayed the log to another state: {label} differs at index {index}"
    advice = (
        "Possible causes are a command that is not deterministic (for example, it iterates over a set), a query that changes the state, an object that is "
        "stored twice, and a dependency that has changed. Run the commands with raftify_ffi.testing.check to find the "
        "line. The node keeps the replayed state, so run `raftify_cli verify` to compare it with the other members'"
    )
    return [
        Finding(
            Check.REPLAY, label, problem, with_hint(advice, Benefit.ANY_CODE, interface), f"the declaration of {label}"
        )
    ]
