"""The prepare step as a store sees it: the commands that the leader offers, and the store's verdicts (S27)."""

import enum
from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import Struct

from .._errors import InvalidArgument, Refused

#: The first library format that has the prepare step and the state quota.
PREPARE_FORMAT: Final = 2


class Proposal(NamedTuple):
    """A command that is not in the log yet."""

    command: bytes
    #: The `time.monotonic()` by which the verdict is needed, shortly before the caller's own deadline.
    deadline: float | None


class DiskRoom(Struct, frozen=True):
    """How many bytes of disk space commands may still take, on a node or in a cluster (S38, disk space)."""

    #: For commands that add data.
    for_growth: int
    #: For commands that free space. They may use a part of the reserve, so this is never less.
    for_freeing: int
    #: What limits the room, and how to get more.
    reason: str
    #: In a cluster, how much more there will be once the members have finished their snapshots and compacted their logs.
    being_freed: int = 0


class PrepareBatch(Struct, frozen=True):
    """Commands for the leader's store to judge, on the state that all earlier commands have produced."""

    proposals: list[Proposal]
    #: The `Applied.time`, `Applied.version` and `Applied.format` of every command that is logged from this batch.
    time: float
    version: int
    format: int
    #: Whether the state has reached an enforced quota, or the disks have no room for more data.
    full: bool
    #: The number of older commands that got `WAIT`, and are not in this batch.
    waiting: int
    #: Has the waiting commands offered again, ahead of newer ones. It can be called at any time on the node's loop.
    wake: Callable[[], None]
    #: Whether the leader waits for the open transaction to end, so that all other commands must get `WAIT`.
    draining: bool = False
    #: The room that the leader and a majority have, or None if it is unknown.
    disk: DiskRoom | None = None
    #: Whether this is the first batch since a change of leader has rolled back an open transaction. It is only a hint.
    interrupted: bool = False
    #: A store that runs the application's code calls this before each proposal, with its position and its command's name.
    #: The library blames that proposal for the time until the next call, or until the verdicts.
    begin_call: Callable[[int, str], None] = lambda position, name: None


class Reply(Struct, frozen=True):
    """A result for a command that is not logged. A delayed copy of the command must be harmless."""

    result: bytes


class Immediate(Struct, frozen=True):
    """A result or rejection that does not wait for a majority (S36, transactions).

    The command must prove that its caller has received a `Reply` in the same open transaction.
    """

    outcome: Reply | Refused


class Fragment(NamedTuple):
    """A part of a command that spans entries (S34, fragments). The command is offered again, in a batch of its own.

    All later commands of the batch must get `WAIT`. Every node applies `data` as a command without a result, and gets an
    empty command if the fragments will never be completed.
    """

    data: bytes


class Hold(enum.Enum):
    """The verdicts that carry no data."""

    #: The command stays on the leader until the store calls `wake`, or until its deadline.
    WAIT = enum.auto()
    #: The command is rejected with `QuotaExceeded`.
    FULL = enum.auto()


WAIT: Final = Hold.WAIT
FULL: Final = Hold.FULL

#: Bytes are logged in place of the command. An exception rejects the command, and is raised to its caller.
Verdict = bytes | Fragment | Reply | Immediate | Exception | Hold


def quota_bytes(quota: object) -> int:
    """Validates the argument of `set_state_quota`, and returns it in the library's form."""
    if quota is None:
        return 0
    if not isinstance(quota, int) or isinstance(quota, bool) or not 0 < quota < 1 << 63:
        raise InvalidArgument(
            f"the state quota must be a positive number of bytes, or None for the members' settings, not {quota!r}"
        )
    return quota
