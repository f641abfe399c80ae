"""Decides where the code of two releases may differ (S29, changed code). It does no I/O.

A `Pair` gives each command one `Verdict`. `_TABLE` maps the verdict, the `Occasion` and the setting
`changed_code` to an `Action`.
"""

import enum
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from ..._model.config import DOWNTIME_PREFIX
from ..._util.escape import escape
from .hashing.code_hashes import DEFAULT_PREFIX, GROUP_PREFIX, Body, hook_name, short_hash, shown_name
from .release import Release
from .source_digests import SourceChange, listed_edits

_MAX_NAMED_COMMANDS: Final = 5
_MAX_NAME_CHARS: Final = 100
_CHANGES_OF_QUERIES: Final = (SourceChange.QUERIES_ADDED, SourceChange.QUERIES_REMOVED)


class Verdict(enum.Enum):
    """How a command differs between two releases."""

    #: It has the same hash, or the source differs at most by new queries.
    SAME = enum.auto()
    #: Its hash differs without an edit, so it reaches a value from the environment, which it may not use.
    UNEDITED = enum.auto()
    #: Its `changed=` names a version that only one of the releases has.
    MARKED = enum.auto()
    #: Its `changed=` names an inactive version that both have, so they disagree about that version.
    REVISED = enum.auto()
    #: It has no marker, but uses what a version adds that only one of the releases has.
    ADAPTED = enum.auto()
    #: The user has declared that the releases behave alike.
    ACCEPTED = enum.auto()
    #: Either may follow the other, but they must not apply the same entries.
    DOWNTIME = enum.auto()
    UNMARKED = enum.auto()
    #: Like `UNMARKED`, but a release could not be inspected completely, and the policy is not strict.
    UNINSPECTED = enum.auto()
    #: The hashes cannot tell, for example because it cannot be inspected.
    UNKNOWN = enum.auto()


class Occasion(enum.Enum):
    #: The node starts on a directory that the other release has used.
    START = enum.auto()
    #: It reads a table whose snapshot does not record the defaults of its rows.
    ROW_DEFAULT = enum.auto()
    #: It replays an entry that the other release has applied.
    REPLAY = enum.auto()
    #: It is about to apply its first new entry, and a member runs the other release.
    JOIN = enum.auto()
    #: It runs beside such a member.
    MEMBER = enum.auto()
    #: Likewise, for what the two would do in the next version.
    NEXT_VERSION = enum.auto()
    #: That version is about to be proposed.
    ACTIVATION = enum.auto()
    #: Likewise, for its `on_activation` methods.
    ACTIVATION_HOOK = enum.auto()
    #: A replay gives other state hashes than the other release has recorded (S47).
    DIFFERING_REPLAY = enum.auto()
    #: The state differs from that of a majority on the other release (S48).
    DIFFERING_STATE = enum.auto()


class Action(enum.IntEnum):
    """Ordered by severity."""

    ALLOW = enum.auto()
    #: Logs a warning, which the status shows too.
    NOTICE = enum.auto()
    #: Logs an error, and fails `health`.
    REPORT = enum.auto()
    REFUSE = enum.auto()


# The actions with `changed_code="refuse"` and with `"report"`.
_ALLOW: Final = (Action.ALLOW, Action.ALLOW)
_NOTICE: Final = (Action.NOTICE, Action.NOTICE)
_REPORT: Final = (Action.REPORT, Action.REPORT)
_REFUSE: Final = (Action.REFUSE, Action.REFUSE)
_REFUSE_OR_ALLOW: Final = (Action.REFUSE, Action.ALLOW)
_REFUSE_OR_REPORT: Final = (Action.REFUSE, Action.REPORT)
_NOTICE_OR_REPORT: Final = (Action.NOTICE, Action.REPORT)

#: Whatever is not listed is allowed.
_TABLE: Final = {
    Occasion.START: {
        Verdict.ADAPTED: _REFUSE_OR_ALLOW,
        Verdict.UNMARKED: _REFUSE_OR_ALLOW,
    },
    Occasion.ROW_DEFAULT: {
        Verdict.UNMARKED: _REFUSE,
    },
    Occasion.REPLAY: {
        Verdict.UNEDITED: _NOTICE,
        Verdict.MARKED: _NOTICE,
        Verdict.ADAPTED: _NOTICE,
        Verdict.ACCEPTED: _NOTICE,
        Verdict.REVISED: _REFUSE_OR_REPORT,
        Verdict.DOWNTIME: _REFUSE_OR_REPORT,
        Verdict.UNMARKED: _REFUSE_OR_REPORT,
        Verdict.UNINSPECTED: _REPORT,
    },
    Occasion.JOIN: {
        Verdict.ADAPTED: _REFUSE_OR_ALLOW,
        Verdict.DOWNTIME: _REFUSE_OR_ALLOW,
        Verdict.UNMARKED: _REFUSE_OR_ALLOW,
    },
    Occasion.MEMBER: {
        Verdict.UNEDITED: _NOTICE,
        Verdict.MARKED: _NOTICE,
        Verdict.ADAPTED: _NOTICE,
        Verdict.ACCEPTED: _NOTICE,
        Verdict.REVISED: _NOTICE_OR_REPORT,
        Verdict.DOWNTIME: _REPORT,
        Verdict.UNMARKED: _REPORT,
        Verdict.UNINSPECTED: _REPORT,
    },
    Occasion.NEXT_VERSION: {
        Verdict.MARKED: _NOTICE,
        Verdict.ADAPTED: _NOTICE,
        Verdict.ACCEPTED: _NOTICE,
        Verdict.REVISED: _NOTICE_OR_REPORT,
        Verdict.DOWNTIME: _NOTICE_OR_REPORT,
        Verdict.UNMARKED: _NOTICE_OR_REPORT,
        Verdict.UNINSPECTED: _REPORT,
    },
    Occasion.ACTIVATION: {
        Verdict.REVISED: _REFUSE_OR_ALLOW,
        Verdict.DOWNTIME: _REFUSE_OR_ALLOW,
        Verdict.UNMARKED: _REFUSE_OR_ALLOW,
    },
    Occasion.ACTIVATION_HOOK: {
        Verdict.DOWNTIME: _REFUSE,
        Verdict.UNMARKED: _REFUSE,
    },
    Occasion.DIFFERING_REPLAY: {
        Verdict.ACCEPTED: _NOTICE,
        Verdict.UNMARKED: _REFUSE_OR_REPORT,
    },
    Occasion.DIFFERING_STATE: {
        Verdict.UNMARKED: _REFUSE_OR_ALLOW,
    },
}

_REPLAYS: Final = (Occasion.REPLAY, Occasion.DIFFERING_REPLAY)
#: The occasions on which a refusal keeps a node from starting.
_STARTS: Final = (Occasion.START, Occasion.JOIN, *_REPLAYS)


def action_for(occasion: Occasion, verdict: Verdict, *, refuses: bool) -> Action:
    with_refuse, with_report = _TABLE[occasion].get(verdict, _ALLOW)
    return with_refuse if refuses else with_report


class Likeness(enum.Enum):
    SAME = enum.auto()
    #: The source digests or the fingerprints differ.
    DIFFERENT = enum.auto()
    #: The fingerprints are equal, but the source of a release is unknown.
    UNKNOWN = enum.auto()


@dataclass
class Policy:
    """A release, with what its node's settings and record say about other releases."""

    release: Release
    refuses: bool
    accept_code: str = ""
    #: The earlier values of `accept_code`.
    accepted: Collection[str] = ()
    #: The ids of the fingerprints and sources from which each step to here was checked or accepted.
    compatible: Collection[str] = ()
    #: Whether it also refuses a difference that the source does not show to be an edit.
    is_strict: bool = True
    #: Whether this release has already replayed the log of earlier ones under `"report"`.
    has_replayed_unchecked: bool = False
    #: The id of the release that this one replaces with downtime, although no `accept_code` says so.
    switches_from: str = ""

    @property
    def holds_back_canary(self) -> bool:
        return action_for(Occasion.DIFFERING_STATE, Verdict.UNMARKED, refuses=self.refuses) is Action.REFUSE

    def pair(self, other: Release) -> Pair:
        return Pair(self, other)


class Pair:
    """The policy's release and another one."""

    def __init__(self, policy: Policy, other: Release) -> None:
        self._policy = policy
        self.mine = mine = policy.release
        self.other = other
        self._source_change = mine.source.change_from(other.source)
        #: If so, hashes can differ only through the environment, or a wrong guess of the analysis.
        self.has_same_commands = self._source_change in (SourceChange.SAME, *_CHANGES_OF_QUERIES)

        #: The value of `accept_code` that errors suggest.
        self.hash = _stable_hash(other, mine) if mine.stable_code else mine.code.pair_hash(other.code)
        #: The value that also keeps a state which has turned out to differ.
        self.state_hash = _state_hash(other, mine)
        #: Names the pair in a node's record, whichever fingerprints later processes compute.
        self.source_hash = short_hash(["source", *sorted(map(_source_id, (mine, other)))])

        declared = self._declaration()
        #: Whether the pair needs downtime without an `accept_code`.
        self.is_automatic_switch = declared is Verdict.UNMARKED and other.id == policy.switches_from
        if self.is_automatic_switch:
            declared = Verdict.DOWNTIME
        self.is_accepted = declared is Verdict.ACCEPTED
        self.needs_downtime = declared is Verdict.DOWNTIME
        #: The verdict on a difference that no marker can declare.
        self.verdict_without_marker = declared

    def _declaration(self) -> Verdict:
        """Returns what `accept_code` says about the pair. The settings take precedence over the record."""
        policy = self._policy
        if policy.accept_code == self.state_hash or self.other.code.accepted == _state_hash(self.mine, self.other):
            return Verdict.ACCEPTED

        pair_hash = self.mine.code.pair_hash(self.other.code)
        has_other_source = _source_id(self.mine) != _source_id(self.other)
        for values, other_hash in (
            ([policy.accept_code], _stable_hash(self.other, self.mine)),
            ([self.other.code.accepted], _stable_hash(self.mine, self.other)),
            (policy.accepted, self.source_hash),
        ):
            for one in [pair_hash, other_hash] if has_other_source else [pair_hash]:
                if one in values:
                    return Verdict.ACCEPTED
                if DOWNTIME_PREFIX + one in values:
                    return Verdict.DOWNTIME
        return Verdict.UNMARKED

    @property
    def likeness(self) -> Likeness:
        if self.mine.code.id != self.other.code.id or self.mine.has_other_python(self.other):
            return Likeness.DIFFERENT
        if self._source_change is SourceChange.UNKNOWN:
            return Likeness.UNKNOWN
        return Likeness.SAME if self._source_change is SourceChange.SAME else Likeness.DIFFERENT

    def edits(self) -> list[str]:
        return self.mine.source.edits_from(self.other.source)

    def edits_text(self) -> str:
        """Returns a sentence that names the edits, without its full stop."""
        if self._source_change is SourceChange.UNKNOWN:
            return "The edits cannot be named, because one of the releases has no source digests"
        if self._source_change is not SourceChange.SAME:
            return f"In the source, {listed_edits(self.edits())}"
        if self.mine.has_other_python(self.other):
            return (
                "The source is the same, but Python's version differs. If a command's result depends on that, stop "
                "all nodes gracefully on the previous version before you change it"
            )
        return "The source is the same, so look for a value from the environment or from another package"

    # ---- verdicts ----------------------------------------------------------------------------------------------------

    def commands(self, version: int, *, may_be_older: bool) -> dict[str, Verdict]:
        """Classifies the commands that both releases have, while this version is active.

        With `may_be_older`, this may be a rollback, so all markers of the other release count too.
        """
        verdicts = self.by_markers(version, may_be_older=may_be_older)
        for name, verdict in verdicts.items():
            if self.is_accepted and verdict not in (Verdict.SAME, Verdict.UNKNOWN):
                verdicts[name] = Verdict.ACCEPTED
            elif self.needs_downtime and verdict in (Verdict.ADAPTED, Verdict.UNMARKED, Verdict.UNINSPECTED):
                verdicts[name] = Verdict.DOWNTIME
        return verdicts

    def by_markers(self, version: int, *, may_be_older: bool) -> dict[str, Verdict]:
        """Like `commands`, before `accept_code` is taken into account."""
        shared = self.mine.code.shared_commands(self.other.code, version)
        return {name: self._classify(name, *bodies, version, may_be_older) for name, bodies in shared.items()}

    def _classify(self, name: str, mine: Body, theirs: Body, active: int, may_be_older: bool) -> Verdict:
        code, other = self.mine.code, self.other.code
        if not mine.differs(theirs, active, compares_bytecode=code.compares_bytecode_with(other)):
            return Verdict.UNKNOWN if mine.is_unknown else Verdict.SAME
        if self._is_unedited(name):
            is_explained = mine.has_bytecode_hash or self._source_change in _CHANGES_OF_QUERIES
            return Verdict.SAME if is_explained else Verdict.UNEDITED

        their_marker = max(theirs.changed, default=0)
        is_rollback = their_marker > (active if may_be_older else code.newest)
        is_marked = is_rollback or max(mine.activation, mine.since, *mine.changed) > active

        newest_used = max(mine.uses, theirs.uses, *mine.changed, *theirs.changed)
        is_for_new_version = newest_used > min(code.newest, other.newest)
        if is_marked:
            return Verdict.MARKED if is_for_new_version else Verdict.REVISED
        if (mine.is_unknown or theirs.is_unknown) and not self._policy.is_strict:
            return Verdict.UNINSPECTED
        return Verdict.ADAPTED if is_for_new_version else Verdict.UNMARKED

    def _is_unedited(self, name: str) -> bool:
        """Returns whether the source, or a node that has run both releases, shows that no edit has changed this hash."""
        if self.needs_downtime:
            return False
        if self.has_same_commands:
            return True

        for step, before in ((self.mine.step, self.other), (self.other.step, self.mine)):
            if step is not None and step.previous_source == before.source.id:
                return not step.changed if name.startswith(GROUP_PREFIX) else name not in step.changed
        return False

    def activation(self, version: int) -> dict[str, Verdict]:
        """Classifies the methods and defaults in which the releases would activate a version differently."""
        shared = self.mine.code.bodies(version).keys() & self.other.code.bodies(version).keys()
        names = []
        for name in self.mine.code.activation_changes(self.other.code, version):
            # The hash of a default is no guess: it is of the value that the activation stores.
            is_certain = name.startswith(DEFAULT_PREFIX) or name not in shared
            if is_certain or not self._is_unedited(name):
                names.append(name)
        return dict.fromkeys(names, self.verdict_without_marker)

    def unedited_commands(self, version: int) -> set[str]:
        """Returns the commands that reach another value from the environment, unless the user has accepted that."""
        verdicts = self.commands(version, may_be_older=False)
        return {name for name, verdict in verdicts.items() if verdict is Verdict.UNEDITED}

    @property
    def is_checked_step(self) -> bool:
        """Whether a node that has made this step knows that it was marked, accepted or harmless."""
        is_unchanged = self.has_same_commands or self.mine.code.id == self.other.code.id
        is_checked = self.refuses_at(Occasion.START) and not self._has_uninspected_change()
        return not self.needs_downtime and (is_checked or self.is_accepted or is_unchanged)

    def _has_uninspected_change(self) -> bool:
        verdicts = (self.by_markers(version, may_be_older=False) for version in self.mine.schemas)
        return any(Verdict.UNINSPECTED in one.values() for one in verdicts)

    @property
    def follows_by_checked_steps(self) -> bool:
        """Whether the node has come from the other release, and each step was checked or accepted."""
        return not self.needs_downtime and self._is_compatible(self.other)

    @property
    def returns_by_checked_steps(self) -> bool:
        """Likewise, whether it has come from this release, so that this may be a rollback."""
        return self._is_compatible(self.mine)

    def _is_compatible(self, release: Release) -> bool:
        return any(one in self._policy.compatible for one in (release.code.id, release.source.id))

    # ---- actions -----------------------------------------------------------------------------------------------------

    def refuses_at(self, occasion: Occasion) -> bool:
        """Returns whether the pair is judged as with `"refuse"`, instead of `"report"`."""
        policy = self._policy
        if not policy.refuses:
            return False
        if policy.has_replayed_unchecked and occasion in _REPLAYS:
            return False

        if self._source_change is SourceChange.SAME and occasion in _STARTS:
            return policy.is_strict and self.mine.code.python == self.other.code.python
        return policy.is_strict or self._source_change is not SourceChange.UNKNOWN

    def action(self, occasion: Occasion, verdict: Verdict) -> Action:
        return action_for(occasion, verdict, refuses=self.refuses_at(occasion))

    def refused(self, occasion: Occasion, verdicts: dict[str, Verdict]) -> list[str]:
        return [name for name, verdict in verdicts.items() if self.action(occasion, verdict) is Action.REFUSE]

    def decide(self, occasion: Occasion) -> Action:
        """Judges a difference in behaviour that was observed. Neither markers nor `hash` excuse it."""
        if self.likeness is Likeness.SAME:
            verdict = Verdict.SAME
        elif self._policy.accept_code == self.state_hash:
            verdict = Verdict.ACCEPTED
        else:
            verdict = Verdict.UNKNOWN if self.likeness is Likeness.UNKNOWN else Verdict.UNMARKED
        return self.action(occasion, verdict)

    def replayed_commands(self, version: int) -> dict[str, Action]:
        """Judges the commands that differ, for entries that the other release has applied."""
        actions: dict[str, Action] = {}
        for name, verdict in self.commands(version, may_be_older=False).items():
            if self.action(Occasion.REPLAY, verdict) is not Action.ALLOW:
                actions[name] = self.action(
                    Occasion.REPLAY, Verdict.ACCEPTED if self.follows_by_checked_steps else verdict
                )
        return actions

    def beside_member(self, active: int, *, activates_itself: bool) -> dict[str, Action]:
        """Judges what differs from a running member, now or in the next version."""
        # Only a version that the operator proposes can wait until the members agree.
        refuses = self.refuses_at(Occasion.ACTIVATION) and not activates_itself
        following = self.commands(active + 1, may_be_older=True) | self.activation(active + 1)
        current = self.commands(active, may_be_older=True)

        actions: dict[str, Action] = {}
        for occasion, verdicts in ((Occasion.NEXT_VERSION, following), (Occasion.MEMBER, current)):
            for name, verdict in verdicts.items():
                action = action_for(occasion, verdict, refuses=refuses)
                if action is not Action.ALLOW:
                    actions[name] = action
        return actions

    def obstacles_to(self, version: int) -> list[str]:
        """Returns what must not differ from a member when this version is proposed."""
        verdicts = self.activation(version) | self.commands(version, may_be_older=True)
        hooks = {name: verdicts.pop(name) for name in list(verdicts) if name.endswith(hook_name(version))}
        return self.refused(Occasion.ACTIVATION_HOOK, hooks) + self.refused(Occasion.ACTIVATION, verdicts)

    def obstacles_to_rejoining(self, version: int, active: int) -> list[str]:
        """Returns what keeps a node with a state of `version` from applying entries beside a member."""
        if self.follows_by_checked_steps:
            return []

        verdicts = self.commands(active, may_be_older=True)
        for name, body in self.other.code.bodies(active).items():
            # A long announcement has only the hashes of bytecode, which a new field alone can change.
            if verdicts.get(name) is Verdict.ADAPTED and not body.by_version:
                verdicts[name] = Verdict.UNKNOWN
        for missed in range(version + 1, active + 1):
            verdicts |= self.activation(missed)
        return self.refused(Occasion.JOIN, verdicts)


def _source_id(release: Release) -> str:
    return release.source.id or release.code.id


def _stable_hash(old: Release, new: Release) -> str:
    """Returns the `accept_code` for a new release whose fingerprint may differ at each start."""
    return short_hash(["after", _source_id(old), new.stable_code])


def _state_hash(old: Release, new: Release) -> str:
    return short_hash(["state", old.id, new.stable_code or new.code.id])


def listed_commands(names: Iterable[str]) -> str:
    shown = list(dict.fromkeys(map(shown_name, names)))
    text = escape(", ".join(name[:_MAX_NAME_CHARS] for name in shown[:_MAX_NAMED_COMMANDS]))
    omitted = len(shown) - _MAX_NAMED_COMMANDS
    return f"{text} and {omitted} more" if omitted > 0 else text
