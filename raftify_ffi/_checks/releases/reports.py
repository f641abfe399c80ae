"""What a node reports about the changed code that it runs (S29, changed code). `policy.py` decides when."""

from typing import Final, NamedTuple

from .hashing.code_hashes import DEFAULT_PREFIX
from .policy import Action, Occasion, Pair, listed_commands
from .record import Record
from .refusals import refused_replay

_SAME_SOURCE: Final = (
    "the source is the same, so a default or a constant probably comes from the environment. This is safe if no "
    "command uses that value"
)


class _Replay(NamedTuple):
    """The first entry of a changed command that was replayed."""

    at: int
    action: Action
    #: With the release that applied it before.
    pair: Pair


class ReplayedChanges:
    """The changed commands that have replayed entries of another release."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self._replays: dict[str, _Replay] = {}
        #: By the id of the other release, and the version.
        self._judged: dict[tuple[str, int], tuple[Pair, dict[str, Action], set[str]]] = {}
        #: The last replayed index of each command whose hash differs without an edit.
        self._unedited: dict[str, int] = {}
        #: Recorded hashes check the whole state up to here (S47, checked replay).
        self._checked_index = 0

    @property
    def has_rewritten_history(self) -> bool:
        return any(one.action is Action.REPORT for one in self._replays.values())

    @property
    def unchecked_until(self) -> int:
        """The last index that was replayed unchecked in another environment, or 0."""
        last_index = max(self._unedited.values(), default=0)
        return last_index if last_index > self._checked_index else 0

    def set_checked_index(self, index: int) -> None:
        """Records up to which index recorded hashes check the whole state, or a snapshot has replaced it."""
        self._checked_index = index

    def is_unchecked(self, index: int) -> bool:
        return index > self._checked_index

    def clear(self) -> None:
        self._replays.clear()
        self._unedited.clear()

    def add_command(self, name: str, version: int, index: int) -> bool:
        """Returns whether there is more to report, or raises `WrongDirectory`."""
        other = self._record.release_that_applied(index)
        if other is None:
            return False
        if (other.id, version) not in self._judged:
            pair = self._record.policy.pair(self._record.with_known_source(other))
            self._judged[other.id, version] = pair, pair.replayed_commands(version), pair.unedited_commands(version)

        pair, actions, unedited = self._judged[other.id, version]
        is_new = name in unedited and self._add_unedited(name, index)
        for changed, action in actions.items():
            if changed == name or changed.startswith(DEFAULT_PREFIX):
                is_new |= self._add(changed, _Replay(index, action, pair))
        return is_new

    def add_activation(self, version: int, index: int) -> None:
        """Raises `WrongDirectory` if it must not be replayed."""
        other = self._record.release_that_applied(index)
        if other is None:
            return
        pair = self._record.policy.pair(self._record.with_known_source(other))
        for name, verdict in pair.activation(version).items():
            self._add(name, _Replay(index, pair.action(Occasion.REPLAY, verdict), pair))

    def _add_unedited(self, name: str, index: int) -> bool:
        """Returns whether this is the command's first unchecked entry."""
        if self._record.has_unstable_hash(name):
            return False  # otherwise every run would skip its final snapshot
        previous_index = self._unedited.get(name, 0)
        self._unedited[name] = index
        return previous_index <= self._checked_index < index

    def _add(self, name: str, replay: _Replay) -> bool:
        if replay.action is Action.REFUSE:
            raise refused_replay(replay.pair, name, replay.at)
        known = self._replays.get(name)
        if known is not None and known.action >= replay.action:
            return False
        self._replays[name] = replay
        return True

    def environment_text(self) -> str:
        names = [name for name, index in self._unedited.items() if index > self._checked_index]
        if not names:
            return ""

        undo = "restart the node with the previous value before its next snapshot; a graceful stop takes none"
        if self._record.is_restored:
            undo = "restore the archive again (or repeat `recover`), and start with the previous value"
        return (
            f"a default or a constant of {listed_commands(names)} has changed without an edit, probably through the "
            "environment, and the log was replayed with the new value, unchecked. The state may differ from what was "
            f"acknowledged. To undo this, {undo}. If you have just restored the value, if no command uses it, or to "
            "keep this state, run `raftify_cli snapshot create` on this node, and restart it"
        )

    def text(self, action: Action) -> str:
        found = {name: one for name, one in self._replays.items() if one.action is action}
        if not found:
            return ""

        first = min(found.values(), key=lambda one: one.at)
        text = (
            f"the code of {listed_commands(found)} has changed, and no snapshot covers the entries that the previous "
            f"code applied, so the new code replays them from index {first.at}"
        )
        if action is Action.NOTICE and first.pair.has_same_commands:
            return f"{text}; {_SAME_SOURCE}"
        if action is Action.NOTICE:
            return f"{text}; this is safe if the commands behave as before in the active version"

        accept = f'restart the node once with accept_code="{first.pair.hash}"'
        if self._record.has_run_fingerprint:
            return (
                f"{text}. This node was rolled back, so its state may differ from what the withdrawn release "
                f"acknowledged. To keep this state, {accept}, and compare the members with `raftify_cli verify`. "
                f"{first.pair.edits_text()}"
            )

        undo = "start the previous code"
        if self._record.is_restored:
            undo = f"restore the archive again (or repeat `recover`), {undo}"
        return (
            f"{text}. The state may differ from what was acknowledged. To undo this, {undo} and stop it gracefully "
            f"before you deploy. If the commands behave as before, or to keep the new state, {accept}. "
            f"{first.pair.edits_text()}"
        )


class MemberDifferences(NamedTuple):
    """What differs from one member's code."""

    pair: Pair
    actions: dict[str, Action]


def members_text(members: dict[int, MemberDifferences], action: Action) -> str:
    nodes = [member for member, changes in members.items() if action in changes.actions.values()]
    if not nodes:
        return ""

    names = {name for member in nodes for name, its in members[member].actions.items() if its is action}
    plural = "s" if len(nodes) > 1 else ""
    text = (
        f"the code of {listed_commands(sorted(names))} differs from that on node{plural} {', '.join(map(str, nodes))}"
    )
    if action is Action.NOTICE and all(members[member].pair.has_same_commands for member in nodes):
        return f"{text}; {_SAME_SOURCE}"
    if action is Action.NOTICE:
        return f"{text}; this is expected during an upgrade, if the commands behave as before in the active version"

    pair = members[nodes[0]].pair
    return (
        f"{text}, so the states can diverge. Run the same code on all members. To change a command in a running "
        "cluster, declare a new version and use `@command(changed=…)`. If it behaves as before, deploy it with "
        f'accept_code="{pair.hash}". {pair.edits_text()}'
    )


def waiting_text(member: int, *, is_connected: bool) -> str:
    if is_connected:
        return (
            f"this node applies no new entries, because its release must not run beside the one on node {member}; "
            "stop the nodes that have the wrong release, and start a majority with the right one"
        )
    return (
        f"waiting to compare this release with the one on node {member}, from which it differed at an earlier "
        "start; start that node or remove it, or run its release here"
    )


def uninspectable_text(failures: dict[str, Exception]) -> str:
    error = next(iter(failures.values()))
    return (
        f"cannot inspect {listed_commands(failures)} ({error!r:.200}), so an edit there may show only in the state; "
        "before you deploy one, run `raftify_cli rehearse` with a directory"
    )
