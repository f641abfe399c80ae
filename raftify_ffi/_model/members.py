"""`raft.members`: membership changes, one or several in a single step."""

import enum
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Final, NamedTuple

from .._errors import InvalidArgument, MembershipError
from .._ffi.timeouts import DEFAULT, Timeout
from .._raftify_py.messages import ConfChangeRequest, ConfChangeSingle, ConfChangeType, ConfChangeV2
from .._util.lazy_call import Call
from .address import checked_address, checked_node_id
from .reentrancy import refuse_inside_store


class ChangeKind(enum.IntEnum):
    """The values of `kind` in a `raftify_member_change`."""

    ADD = 1
    ADD_LEARNER = 2
    PROMOTE = 3
    DEMOTE = 4
    REMOVE = 5
    UPDATE_ADDRESS = 6


class Change(NamedTuple):
    kind: ChangeKind
    node_id: int
    addr: str = ""


class ResumedMember(NamedTuple):
    node_id: int
    addrs: set[str]


#: The members that this process has resumed, by the ticket's id that it has discarded for them.
DISCARDED_IDS: Final[dict[int, ResumedMember]] = {}


def _check_not_discarded(change: Change) -> None:
    """No node would answer to that id, so replacing a member with it would cost a voter."""
    resumed = DISCARDED_IDS.get(change.node_id)
    if resumed is not None and change.addr in resumed.addrs:
        raise MembershipError(
            f"cannot add node {change.node_id}: the node at {change.addr} was built with that id from request_id, but "
            f"has resumed member {resumed.node_id} from its directory, and needs no change. To replace that member, "
            "close the node, and build and add one with an id from client.reserve_id()"
        )


#: A function that submits changes to the engine and waits for their completion.
Submit = Callable[[list[Change], Timeout], Awaitable[object]]


class MemberChanges(Call[None]):
    """A set of membership changes. Awaiting it applies them all in one step.

    Each method returns a new object with one more change. If several are given a `timeout=`, the last one applies.
    The default is `conf_change_request_timeout`.

    A new voter starts as a learner, and is promoted automatically once it has caught up. Its node must therefore be
    running, or the call cannot complete. The call returns once this node has applied the change, and raises
    `MembershipError` if the change is not possible.

    Example:
        ```python
        await raft.members.add(4, "host:7004")
        await raft.members.add(5, "host:7005").remove(2)
        ```
    """

    __slots__ = ("_changes", "_submit", "_timeout")

    def __init__(self, submit: Submit, changes: tuple[Change, ...] = (), timeout: Timeout = DEFAULT) -> None:
        self._submit = submit
        self._changes = changes
        self._timeout = timeout

    def _and(self, change: Change, timeout: Timeout) -> MemberChanges:
        last = self._timeout if timeout is DEFAULT else timeout
        return MemberChanges(self._submit, (*self._changes, change), last)

    def add(self, node_id: int, addr: str, *, learner: bool = False, timeout: Timeout = DEFAULT) -> MemberChanges:
        """Adds a voter, or with `learner=True` a learner, which receives the log but does not vote. The id must never
        have belonged to another member.
        """
        kind = ChangeKind.ADD_LEARNER if learner else ChangeKind.ADD
        return self._and(Change(kind, checked_node_id(node_id), checked_address(addr, "addr")), timeout)

    def promote(self, node_id: int, *, timeout: Timeout = DEFAULT) -> MemberChanges:
        """Makes a learner a voter."""
        return self._and(Change(ChangeKind.PROMOTE, checked_node_id(node_id)), timeout)

    def demote(self, node_id: int, *, timeout: Timeout = DEFAULT) -> MemberChanges:
        """Makes a voter a learner."""
        return self._and(Change(ChangeKind.DEMOTE, checked_node_id(node_id)), timeout)

    def remove(self, node_id: int, *, timeout: Timeout = DEFAULT) -> MemberChanges:
        """Permanently removes a member. Its id cannot be reused."""
        return self._and(Change(ChangeKind.REMOVE, checked_node_id(node_id)), timeout)

    def replace(self, old_id: int, node_id: int, addr: str, *, timeout: Timeout = DEFAULT) -> MemberChanges:
        """Removes the member `old_id` and adds another one, in the same step."""
        return self.remove(old_id).add(node_id, addr, timeout=timeout)

    def update_address(self, node_id: int, addr: str, *, timeout: Timeout = DEFAULT) -> MemberChanges:
        """Changes the address at which the others reach a member.

        The cluster rejects it with `MembershipError` if the member runs at another address, and the other reachable
        voters are no majority.
        """
        change = Change(ChangeKind.UPDATE_ADDRESS, checked_node_id(node_id), checked_address(addr, "addr"))
        return self._and(change, timeout)

    def __await__(self) -> Generator[Any, Any]:
        return self._run().__await__()

    async def _run(self) -> None:
        refuse_inside_store("members")
        if not self._changes:
            raise InvalidArgument(
                "members: no change was specified; use a method such as members.add(id, addr) or members.remove(id)"
            )
        for change in self._changes:
            if change.kind in (ChangeKind.ADD, ChangeKind.ADD_LEARNER):
                _check_not_discarded(change)
        await self._submit(list(self._changes), self._timeout)

    def __repr__(self) -> str:
        return (
            f"MemberChanges({', '.join(f'{c.kind.name.lower()} {c.node_id} {c.addr}'.rstrip() for c in self._changes)})"
        )


def changes_of(request: ConfChangeV2 | ConfChangeRequest, voters: set[int], learners: set[int]) -> list[Change]:
    """Converts a raftify-py message to membership changes. Adding an existing member changes its role."""
    if isinstance(request, ConfChangeRequest):
        addrs: list[str] = list(request.addrs or ())
        aligned = len(addrs) == len(request.changes)
    elif not isinstance(request, ConfChangeV2):
        raise InvalidArgument(
            f"expected a ConfChangeV2 or a ConfChangeRequest, not {request!r}; you can also use raft.members"
        )
    else:
        context: object = request.context
        text = context if isinstance(context, str) else bytes(request.context).decode("utf-8", "replace")
        addrs = [addr for addr in (part.strip() for part in text.replace("\n", ",").split(",")) if addr]
        aligned = False
    changes: list[Change] = []
    for position, single in enumerate(request.changes):
        addr = ""
        kind = _kind_of(single, voters, learners)
        if aligned:
            addr = addrs[position]
        elif kind in (ChangeKind.ADD, ChangeKind.ADD_LEARNER) and addrs:
            addr = addrs.pop(0)
        if kind in (ChangeKind.ADD, ChangeKind.ADD_LEARNER):
            if not addr:
                raise InvalidArgument(
                    f"no address for node {single.node_id}: put it in the context of ConfChangeV2 (b'host:port'), in the addrs "
                    "of ConfChangeRequest, or use raft.members.add(id, addr)"
                )
            checked_address(addr, "addr")
        else:
            addr = ""
        changes.append(Change(kind, checked_node_id(single.node_id), addr))
    return changes


def _kind_of(single: ConfChangeSingle, voters: set[int], learners: set[int]) -> ChangeKind:
    if not isinstance(single, ConfChangeSingle) or single.change_type not in list(ConfChangeType):
        raise InvalidArgument(
            f"{single!r} is not a valid membership change; use, for example, ConfChangeSingle(node_id, "
            "ConfChangeType.AddNode)"
        )
    match ConfChangeType(single.change_type):
        case ConfChangeType.RemoveNode:
            return ChangeKind.REMOVE
        case ConfChangeType.AddLearnerNode:
            return ChangeKind.DEMOTE if single.node_id in voters else ChangeKind.ADD_LEARNER
        case _:
            return ChangeKind.PROMOTE if single.node_id in learners else ChangeKind.ADD
