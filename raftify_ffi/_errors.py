"""The errors that this library raises, as one tree of classes.

    RaftError                      .retryable, .committed (True, False, None)
      InvalidConfig (ValueError)   names field, value, remedy
      InvalidArgument (ValueError)
      NotLeader                    .leader_id, .leader_addr
      Overloaded, ProposalTooLarge
      LeadershipLost               outcome unknown
      RaftTimeout (TimeoutError; on 3.10 also asyncio.TimeoutError)
        NoLeader                   nothing was ever sent
      ApplyError                   `apply` raised
        Refused                    a command's answer: .code, .data
      ResultLost, SnapshotFailed, StateDiverged, MachineFailed
      HistoryLost                  names the path
      SessionExpired
      MembershipError
        Removed
      StorageError                 names the path
        DiskFull, CorruptData, WrongDirectory, DirectoryInUse, FormatTooNew
      ConnectionFailed
        TlsError, ClusterMismatch
      Closed, Forked
      InternalError                a caught panic: the node is stopped

Every error pickles (without `__cause__`, as all exceptions do). The numbers are those of the C header (`RAFTIFY_ERR_*`).
"""

from __future__ import annotations

import asyncio
import json
import pickle
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

import msgspec

from ._util.canonical import ordered

E = TypeVar("E", bound="RaftError")

__all__ = [
    "ApplyError",
    "Closed",
    "ClusterMismatch",
    "ConnectionFailed",
    "CorruptData",
    "DecodingError",
    "DirectoryInUse",
    "DiskFull",
    "EncodingError",
    "Forked",
    "FormatTooNew",
    "HistoryLost",
    "InternalError",
    "InvalidArgument",
    "InvalidConfig",
    "LeadershipLost",
    "MachineFailed",
    "MembershipError",
    "NoLeader",
    "NotLeader",
    "Overloaded",
    "ProposalTooLarge",
    "RaftError",
    "RaftTimeout",
    "Refused",
    "Removed",
    "RestoreError",
    "ResultLost",
    "SessionExpired",
    "SnapshotError",
    "SnapshotFailed",
    "StateDiverged",
    "StorageError",
    "TlsError",
    "WrongArgumentError",
    "WrongDirectory",
]


class RaftError(Exception):
    """The base class of all errors of this library.

    Its attributes say what is known, and are None where they do not apply:

    - `committed`: True if the command is in the log for good, False if it is not and never will be,
      None if nobody can know.
    - `retryable`: whether trying again is safe and may help. It is True only if `committed` is
      False.
    - `leader_id`, `leader_addr`: the leader, if the error names it.
    - `path`: the file or directory concerned.
    - `index`: the log index concerned.
    - `field`, `value`: the setting concerned, and the value that it was given.
    """

    def __init__(
        self,
        message: str = "",
        *,
        committed: bool | None = False,
        retryable: bool = False,
        leader_id: int | None = None,
        leader_addr: str | None = None,
        path: str | None = None,
        index: int | None = None,
        field: str | None = None,
        value: object = None,
    ) -> None:
        super().__init__(message)
        #: Whether the command was done. True: it is in the log for good. False: it is not and never
        #: will be. None: nobody can know.
        self.committed = committed
        #: Whether sending the command again is safe and may help. This is so only if `committed` is
        #: False.
        self.retryable = retryable and committed is False
        #: The leader, if the error names it.
        self.leader_id = leader_id
        self.leader_addr = leader_addr
        #: The file or directory concerned.
        self.path = path
        #: The log index concerned.
        self.index = index
        #: The setting concerned, and the value it was given.
        self.field = field
        self.value = value

    @property
    def message(self) -> str:
        """The text of the error, or an empty string if it has none."""
        return str(self.args[0]) if self.args else ""

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (type(self), self.message, {**self.__dict__, "value": _picklable(self.value)})


def _picklable(value: object) -> object:
    """Returns the value, or its `repr` if it cannot be pickled."""
    try:
        pickle.dumps(value)
    except Exception:
        return repr(value)
    return value


def _unpickle(kind: type[E], message: str, state: dict[str, Any]) -> E:
    """Builds an error without calling `__init__`, whose parameters a subclass may have changed."""
    error = kind.__new__(kind)
    error.args = (message,)
    error.__dict__.update(state)
    return error


class InvalidConfig(RaftError, ValueError):
    """A setting cannot work. `field` and `value` name it, and the text says what would work."""


class InvalidArgument(RaftError, ValueError):
    """The arguments of a call are wrong, or the call makes no sense at this moment."""


class NotLeader(RaftError):
    """The request was made to a node that does not lead. `leader_id` and `leader_addr` name the
    leader, if it is known."""


class Overloaded(RaftError):
    """A queue of the node is full, and the command was not proposed. Slow down and try again."""


class ProposalTooLarge(RaftError):
    """The command is larger than `max_proposal_size`, and was not proposed."""


class LeadershipLost(RaftError):
    """The leader was lost before it answered, so nobody can know whether the command was done.

    `Raft.leadership` raises it, too, when the node loses the leadership.
    """

    def __init__(self, message: str = "", *, committed: bool | None = None, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)


if sys.version_info >= (3, 11):

    class RaftTimeout(RaftError, TimeoutError):
        """The deadline of the call has passed. `committed` says what is known of the command."""

else:  # on Python 3.10 `asyncio.TimeoutError` is a class of its own

    class RaftTimeout(RaftError, TimeoutError, asyncio.TimeoutError):
        """The deadline of the call has passed. `committed` says what is known of the command."""


class NoLeader(RaftTimeout):
    """The deadline of the call has passed without a leader being found. Nothing was ever sent."""


class ApplyError(RaftError):
    """The store's `apply` raised an exception for this command. That is the outcome of the command
    on every node.

    The command is in the log for good. `type_name` and `text` are the type and the text of the
    exception.
    """

    #: The type of the exception that was raised, and its text, as the node that applied the command
    #: has sent them.
    type_name: str
    text: str

    def __init__(self, message: str = "", *, committed: bool | None = True, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)
        name, colon, text = message.partition(": ")
        known = bool(colon) and (
            name.isidentifier() or all(part.isidentifier() or part == "<locals>" for part in name.split("."))
        )
        self.type_name, self.text = (name, text) if known else ("", message)


#: The number of characters of a refusal that are sent, and how many of them code and data may have.
_REFUSAL_LIMIT: Final = 4000
_FACTS_LIMIT: Final = 3000


class Refused(ApplyError):
    """Raised by a command as its answer. It is no fault: it stops no node and is not logged.

    The caller gets it as it was raised, with `code` and `data`. `data` is converted to JSON and back.

    A subclass that a `Replicated` class raises arrives as that subclass if the caller has imported it, with
    the attributes that are JSON-serializable. Its `__init__` is not called there.
    """

    # A subclass whose `__init__` calls no other has these.
    code: str | None = None
    data: Any = None
    _line = "{}"

    def __init__(
        self,
        message: str = "",
        *,
        code: str | None = None,
        data: Any = None,
        committed: bool | None = True,
        **facts: Any,
    ) -> None:
        # A command may raise `Refused(error)` or `Refused(5)`.
        text = str(message)
        if code is not None and not isinstance(code, str):
            raise TypeError(f'Refused(code={code!r}): a code is text, as in code="poor"')
        RaftError.__init__(self, text, committed=committed, **facts)
        self.type_name, self.text = "Refused", text
        #: A name for programs to compare. Codes that begin with `raftify.` are the library's.
        self.code = code
        self.data = data
        if code is not None or data is not None:
            told = {name: value for name, value in (("code", code), ("data", data)) if value is not None}
            self._line = msgspec.json.encode(ordered(told)).decode()
            if len(self._line) > _FACTS_LIMIT:
                raise ValueError(
                    f"a refusal's code and data may have {_FACTS_LIMIT} characters as JSON, not {len(self._line)}"
                )
            self.data = msgspec.json.decode(self._line).get("data")

    def _said(self) -> str:
        """Returns as much of the text as is sent."""
        text = str(getattr(self, "text", self))
        return text[: _REFUSAL_LIMIT - len(self._line)]

    def to_text(self) -> str:
        """Returns the text that is sent. `apply_error` makes the same refusal of it."""
        return f"Refused: {self._said()}\n{self._line}"

    def told(self, index: int) -> Refused:
        """Returns a copy for the caller, without the place where it was raised."""
        copy = Refused(self._said(), committed=True, index=index)
        copy.code, copy.data, copy._line = self.code, self.data, self._line
        if type(self) is not Refused:
            copy = _as_subclass(copy, self._line)
        return copy.of_the_library()

    def _include_subclass(self) -> None:
        """Adds the subclass and its attributes to the text that is sent."""
        if type(self) is Refused:
            return
        facts = msgspec.json.decode(self._line)
        # A subclass may declare its code as a class attribute, or set it after `__init__`.
        if isinstance(code := self.code or type(self).code, str):
            self.code = facts["code"] = code
        subclasses = [kind for kind in type(self).__mro__ if issubclass(kind, Refused) and kind is not Refused]
        facts["classes"] = [[kind.__module__, kind.__qualname__] for kind in subclasses]
        attributes = facts["attributes"] = {}
        self._set_line_if_it_fits(facts)
        for name, value in vars(self).copy().items():
            if name not in _NOT_SENT and not name.startswith("__") and not (value is None and name in _FACTS):
                attributes[name] = value
                if not self._set_line_if_it_fits(facts):
                    del attributes[name]

    def _set_line_if_it_fits(self, facts: dict[str, Any]) -> bool:
        try:
            line = msgspec.json.encode(ordered(facts)).decode()
        except (TypeError, ValueError, OverflowError, RecursionError):
            return False
        if len(line) > _FACTS_LIMIT:
            return False
        self._line = line
        return True

    def of_the_library(self) -> Refused:
        """Marks the library's own refusals as certainly not done, and returns this refusal."""
        if self.code is not None and self.code.startswith("raftify."):
            self.committed, self.retryable = False, self.code == "raftify.no_state"
        return self


#: The attributes of a `Refused` that are sent another way, or that the receiving side sets.
_NOT_SENT: Final = frozenset(("committed", "retryable", "index", "type_name", "text", "code", "data", "_line"))
_FACTS: Final = frozenset(vars(RaftError()))


def _subclasses(kind: type[Refused]) -> list[type[Refused]]:
    return [found for child in kind.__subclasses__() for found in (child, *_subclasses(child))]


def _as_subclass(refused: Refused, line: str) -> Refused:
    """Returns the refusal as the most specific of the classes named in `line` that this process has defined."""
    facts = msgspec.json.decode(line)
    for module, name in facts.get("classes", ()):
        same_name = [kind for kind in _subclasses(Refused) if kind.__qualname__ == name]
        # A script is `__main__` in its own process, and has another name where it is imported.
        matches = [kind for kind in same_name if kind.__module__ == module] or [
            kind for kind in same_name if {kind.__module__, module} & {"__main__", "__mp_main__"}
        ]
        if matches:
            try:
                error = _unpickle(matches[-1], refused.message, {**vars(refused), **facts["attributes"]})
                str(error)  # it may need an attribute that could not be sent
            except Exception:
                continue
            error._line = line
            return error
    return refused


def apply_error(text: str, **facts: Any) -> ApplyError:
    """Returns the error that a proposer gets for the text of the exception that `apply` raised. It is a
    `Refused` if `apply` raised one."""
    head, newline, line = text.rpartition("\n")
    if newline and head.startswith("Refused: ") and line.startswith("{"):
        try:
            told = msgspec.json.decode(line)
            refused = Refused(head[len("Refused: ") :], code=told.get("code"), data=told.get("data"), **facts)
            return (_as_subclass(refused, line) if "classes" in told else refused).of_the_library()
        except (AttributeError, TypeError, ValueError, RecursionError, msgspec.MsgspecError):
            pass  # the exception was of another class with the same name
    return ApplyError(text, **facts)


class ResultLost(RaftError):
    """The command was done, but its result is lost.

    This node took a snapshot of the leader instead of applying the command itself, or the cluster
    no longer kept the result for the client's session.
    """

    def __init__(self, message: str = "", *, committed: bool | None = True, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)


class SnapshotFailed(RaftError):
    """No snapshot was taken. The node goes on running."""


class StateDiverged(RaftError):
    """This node has stopped, because a command had another outcome here than on the majority of the
    nodes. `index` is the first such command.

    The nodes compare whether `apply` raised, and with `Config(verify_results=True)` also what it
    returned. The state of this node is no longer that of the others: find the cause, then do what
    the message says. A start with the same state ends with the same error.
    """


class HistoryLost(RaftError):
    """This node has stopped, because a majority went on without entries that this node knows to be
    committed. That happens when members came back with older copies of their directories.

    The node has changed nothing: its directory (`path`) may be the only place where those entries
    are left. Keep a copy of it before the member joins again.
    """


class MachineFailed(RaftError):
    """The store has failed on this node, and the node has stopped. `__cause__` is the exception
    that the store raised.

    That is an exception of `restore`, or one of `apply` that tells of a fault of this node and not
    of the command. With `Config(on_apply_error="stop")` every exception of `apply` counts.
    """


class SessionExpired(RaftError):
    """The cluster has forgotten the session of the client (`RaftServiceClient.connect(…,
    session=True)`), so nobody can know any more whether the proposal was done. The next proposal
    opens a new session."""

    def __init__(self, message: str = "", *, committed: bool | None = None, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)


class MembershipError(RaftError):
    """The members cannot be changed in this way, now or ever. The text says why."""


class Removed(MembershipError):
    """This node was removed from its cluster."""


class StorageError(RaftError):
    """The disk has failed, or what is on it cannot be used. `path` names the file or directory."""


class DiskFull(StorageError):
    """The disk is full, or the log has reached its `disk_quota`."""


class CorruptData(StorageError):
    """A file does not hold what was written to it. Nothing is deleted or repaired unasked."""


class WrongDirectory(StorageError):
    """The directory belongs to another node, cluster or program."""


class DirectoryInUse(StorageError):
    """The directory is in use by another node, in this process or another."""


class FormatTooNew(StorageError):
    """The directory or the log was written by a newer program or a newer version of this library."""


class ConnectionFailed(RaftError):
    """A connection to a node could not be made. The text says why."""


class TlsError(ConnectionFailed):
    """The certificates do not work: a file cannot be used, or one side does not accept the
    certificate of the other. The text says which, and why. Nothing was done."""


class ClusterMismatch(ConnectionFailed):
    """The node at the other end belongs to another cluster. A client says so if its cluster was founded
    anew or restored at the same addresses. Nothing was done."""


class Closed(RaftError):
    """The node or client is closed, or was closed during the call."""


class Forked(RaftError):
    """The node or client was made by the parent process and cannot be used after a fork. Build a
    new one in the child."""


class InternalError(RaftError):
    """The library has a bug and has stopped the node (a caught panic). Please report it."""


# The names of raftify-py for the errors that come nearest to them: a command that is not bytes, a
# command that `apply` cannot read, and a store that fails.
WrongArgumentError = EncodingError = InvalidArgument
DecodingError = ApplyError
SnapshotError = SnapshotFailed
RestoreError = MachineFailed

_BY_CODE: dict[int, type[RaftError]] = {
    -1: InvalidConfig,
    -2: InvalidArgument,
    -3: NotLeader,
    -4: NoLeader,
    -5: Overloaded,
    -6: ProposalTooLarge,
    -7: LeadershipLost,
    -8: RaftTimeout,
    -9: ApplyError,
    -10: ResultLost,
    -11: SnapshotFailed,
    -12: StateDiverged,
    -13: MembershipError,
    -14: Removed,
    -15: StorageError,
    -16: DiskFull,
    -17: CorruptData,
    -18: WrongDirectory,
    -19: DirectoryInUse,
    -20: FormatTooNew,
    -21: ConnectionFailed,
    -22: TlsError,
    -23: ClusterMismatch,
    -24: Closed,
    -25: Forked,
    -26: InternalError,
    -28: MachineFailed,
    -29: SessionExpired,
    -30: HistoryLost,
}


def error_from_json(source: str | bytes | Mapping[str, Any]) -> RaftError:
    """Returns the exception for an error object of the library. If the object cannot be read, this
    still returns an error and raises nothing."""
    if isinstance(source, Mapping):
        facts = source
    else:
        try:
            read: Any = json.loads(source)
        except (ValueError, RecursionError):
            read = None
        facts = read if isinstance(read, dict) else {"message": repr(source)}
    code = facts.get("code")
    kind = _BY_CODE.get(code, RaftError) if isinstance(code, int) else RaftError
    make: Callable[..., RaftError] = apply_error if kind is ApplyError else kind
    return make(
        str(facts.get("message") or facts.get("name") or kind.__name__),
        committed=facts.get("committed"),
        retryable=bool(facts.get("retryable")),
        leader_id=facts.get("leader_id"),
        leader_addr=facts.get("leader_addr"),
        path=facts.get("path"),
        index=facts.get("index"),
        field=facts.get("field"),
    )


def plain_copy(error: RaftError) -> RaftError:
    """Returns a copy of the error for another caller, because one exception object must not be
    raised in two tasks at once."""
    copy = _unpickle(type(error), error.message, error.__dict__)
    copy.__cause__ = error.__cause__
    return copy
