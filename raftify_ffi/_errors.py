"""The errors that this library raises. All of them derive from `RaftError`.

Every error can be pickled. As with any exception, that drops `__cause__`.
"""

import json
import pickle
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from ._util.canonical import ordered
from ._util.key_text import has_credential, without_credentials, without_key_text
from ._util.large_values import SMALL_SIZE, check_room, safe_encode, size_of

_encode_json: Final = safe_encode(msgspec.json.Encoder())
_CLASS_BY_CODE: Final[dict[int, type[RaftError]]] = {}


def _status[E: RaftError](code: int) -> Callable[[type[E]], type[E]]:
    """Declares the class to raise for a status code of the native library (`RAFTIFY_ERR_*`)."""

    def register(kind: type[E]) -> type[E]:
        _CLASS_BY_CODE[code] = kind
        return kind

    return register


class RaftError(Exception):
    """The base class of the library's errors.

    Check `committed` to learn whether a failed command took effect, and `retryable` before you retry it. The other
    attributes are None where they do not apply.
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
        #: True if the command is permanently in the log, False if it is not and never will be, and None if the outcome
        #: is unknown.
        self.committed = committed
        #: Whether a retry is safe and may succeed. It is True only if `committed` is False.
        self.retryable = retryable and committed is False
        #: The leader's id, if the error names a leader.
        self.leader_id = leader_id
        #: That leader's address.
        self.leader_addr = leader_addr
        #: The file or directory that the error is about.
        self.path = path
        #: The log index that the error is about.
        self.index = index
        #: The name of the invalid setting.
        self.field = field
        #: The value of the invalid setting.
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


def _unpickle[E: RaftError](kind: type[E], message: str, state: dict[str, Any]) -> E:
    """Builds an error without calling `__init__`, whose parameters a subclass may have changed."""
    error = kind.__new__(kind)
    error.args = (message,)
    error.__dict__.update(state)
    return error


@_status(-1)
class InvalidConfig(RaftError, ValueError):
    """A setting is invalid. `field` and `value` identify it, and the message says what is allowed."""

    def __init__(self, message: str = "", **facts: Any) -> None:
        # Many messages quote the value, which may be a private key or a secret in place of its path.
        if isinstance(message, str) and (shown := without_key_text(message)) != message:
            message, facts["value"] = shown, None
        super().__init__(message, **facts)

        if self.value is not None and has_credential(repr(self.value)):  # such as that of a misspelt setting
            self.value = None
        if isinstance(self.field, str):
            self.field = without_credentials(self.field)


@_status(-2)
class InvalidArgument(RaftError, ValueError):
    """An argument is invalid, or the call is not allowed in the current state."""

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(without_credentials(message) if isinstance(message, str) else message, **facts)


@_status(-3)
class NotLeader(RaftError):
    """The request needs the leader, but went to another node. `leader_id` and `leader_addr` identify the leader, if
    known.

    A node that is held back because its state differs from the majority's rejects all calls with this error.
    """


@_status(-5)
class Overloaded(RaftError):
    """The cluster has more work than it can do, so the call had no effect. Retry with backoff.

    Only a `propose_many` can have succeeded in part. Its error then has `committed=None`.
    """


@_status(-36)
class QuotaExceeded(Overloaded):
    """The leader rejected a command that adds data, for lack of room. It was not committed.

    Either the command does not fit in the state quota, or too many nodes are short of disk space. The message says
    which. Reads still work, and so do commands that free space, until the disks are almost full. Delete data, raise
    the quota with `set_state_quota`, or free disk space.
    """


@_status(-6)
class ProposalTooLarge(RaftError):
    """The command is larger than `max_proposal_size`, and was not proposed."""


@_status(-7)
class LeadershipLost(RaftError):
    """The leader was lost before it replied, so the outcome of the command is unknown.

    `Raft.leadership` also raises this when the node loses leadership.
    """

    def __init__(self, message: str = "", *, committed: bool | None = None, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)


@_status(-8)
class RaftTimeout(RaftError, TimeoutError):
    """The call's deadline passed. `committed` says whether the command took effect."""


class OverloadTimeout(Overloaded, RaftTimeout):
    """The call waited behind other work until shortly before its deadline, and had no effect."""


@_status(-4)
class NoLeader(RaftTimeout):
    """No leader was found before the call's deadline. Nothing was sent."""


@_status(-9)
class ApplyError(RaftError):
    """A command, a query or the store's `apply` raised an exception.

    A datastore has undone the command, so `committed` is False. So it is for a query, and for a check before the command
    was logged. Any other command is committed, and the exception is its outcome on every node.
    """

    #: The name of the exception's type, as reported by the node that applied the command.
    type_name: str
    #: The exception's message.
    text: str

    def __init__(self, message: str = "", *, committed: bool | None = True, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)
        name, colon, text = message.partition(": ")
        known = bool(colon) and (
            name.isidentifier() or all(part.isidentifier() or part == "<locals>" for part in name.split("."))
        )
        self.type_name, self.text = (name, text) if known else ("", message)

    def __str__(self) -> str:
        # The advice cannot be part of the outcome, whose text must be the same in every release.
        if "return annotation: Encoding objects of type numpy." in self.message:
            return f"{self.message}; convert it in the command, with .item() or .tolist()"
        return super().__str__()


#: The number of characters of a refusal that are sent, and how many of them code and data may have.
_MAX_REFUSAL_CHARS: Final = 4000
_MAX_DETAILS_CHARS: Final = 3000

#: The code of a datastore's call that needs something which the node's release of the application lacks.
OTHER_RELEASE: Final = "raftify.other_release"
#: The code of a call that needs a library format which is not active yet.
OLDER_RELEASE: Final = "raftify.older_release"
#: The code of a datastore's call that meets a stored value which that release cannot read, keep or return.
UNKNOWN_VALUE: Final = "raftify.unknown_value"
_RETRYABLE_CODES: Final = ("raftify.no_state", OTHER_RELEASE, UNKNOWN_VALUE)


class Refused(ApplyError):
    """Raise this in a command to reject a request. It is an expected outcome, so it is not logged and stops no node.

    The caller gets the same exception. If a `Replicated` class raises a subclass and the caller has imported it, the
    caller gets that subclass with its JSON-serializable attributes. Its `__init__` is not called again.

    `committed` is False if a datastore's command or a query raised it, or if the library rejected the call before it
    reached the log. It is True if any other command raised it, because that command is in the log.

    Args:
        message: The reason, for people to read. It is cut so that the whole refusal fits in 4,000 characters.
        code: A string for callers to compare. Codes that start with `raftify.` are reserved for the library.
        data: JSON-serializable details, which are converted to JSON and back. `code` and `data` together can be at
            most 3,000 characters of JSON.

    Example:
        ```python
        if amount > balance:
            raise Refused("insufficient funds", code="overdrawn", data={"balance": balance})
        ```
    """

    # Defaults for a subclass that does not call `super().__init__`.
    code: str | None = None
    data: Any = None
    _line = "{}"
    _is_from_kit = False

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
            raise TypeError(f'Refused(code={code!r}): code must be a string, as in code="insufficient_funds"')
        RaftError.__init__(self, text, committed=committed, **facts)
        self.type_name, self.text = "Refused", text
        #: A name for programs to compare. Codes that begin with `raftify.` are the library's.
        self.code = code
        self.data = data
        if code is not None or data is not None:
            told = {name: value for name, value in (("code", code), ("data", data)) if value is not None}
            check_room(size_of(data))
            self._line = _encode_json(ordered(told)).decode()
            if len(self._line) > _MAX_DETAILS_CHARS:
                raise ValueError(
                    f"the code and data of Refused must be at most {_MAX_DETAILS_CHARS} characters as JSON, but are "
                    f"{len(self._line)}"
                )
            self.data = msgspec.json.decode(self._line).get("data")

    def _said(self) -> str:
        """Returns as much of the text as is sent."""
        text = str(getattr(self, "text", self))
        return text[: _MAX_REFUSAL_CHARS - len(self._line)]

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

    def _as_class(self, kind: type[Refused]) -> Refused:
        """Returns a copy that has another class."""
        return _unpickle(kind, self.message, vars(self))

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
            if (
                name not in _UNSENT_ATTRIBUTES
                and not name.startswith("__")
                and not (value is None and name in _BASE_ATTRIBUTES)
            ):
                attributes[name] = value
                if not self._set_line_if_it_fits(facts):
                    del attributes[name]

    def _set_line_if_it_fits(self, facts: dict[str, Any]) -> bool:
        if size_of(facts) > SMALL_SIZE:
            return False
        try:
            line = _encode_json(ordered(facts)).decode()
        except TypeError, ValueError, OverflowError, RecursionError:
            return False
        if len(line) > _MAX_DETAILS_CHARS:
            return False
        self._line = line
        return True

    def _from_kit(self) -> Refused:
        """Marks a refusal of the kit, whose codes an application may use too, and returns it."""
        self._is_from_kit = True
        return self

    @property
    def _is_from_library(self) -> bool:
        return self._is_from_kit or (self.code or "").startswith(("raftify.", "sqlite3."))

    def of_the_library(self) -> Refused:
        """Marks the library's own refusals as certainly not done, and returns this refusal."""
        if self.code is not None and self.code.startswith("raftify."):
            self.committed, self.retryable = False, self.code in _RETRYABLE_CODES
        return self


class UniqueViolation(Refused):
    """A datastore's command was undone, because it gave two rows the same value in a `Unique` index.

    The index's `get` also raises it, for a value whose duplicates are older than the index. `code` is
    `raftify.unique_violation`. `data` has the names of the table and of the fields, as in
    `{"table": "users", "fields": ["email"]}`, but no values.
    """


@contextmanager
def suppress_refusal(code: str) -> Iterator[None]:
    """Continues after the block if it raises a `Refused` with this code."""
    try:
        yield
    except Refused as error:
        if error.code != code:
            raise


#: The attributes of a `Refused` that are sent another way, or that the receiving side sets.
_UNSENT_ATTRIBUTES: Final = frozenset(("committed", "retryable", "index", "type_name", "text", "code", "data", "_line"))
_BASE_ATTRIBUTES: Final = frozenset(vars(RaftError()))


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
        except AttributeError, TypeError, ValueError, RecursionError, msgspec.MsgspecError:
            pass  # the exception was of another class with the same name
    return ApplyError(text, **facts)


@_status(-10)
class ResultLost(RaftError):
    """The command was applied, but its result is no longer available.

    This node installed a snapshot from the leader instead of applying the command itself, or the cluster had already
    dropped or erased the result from the client's session, or unread results left no room for it in `max_reply_bytes`.
    """

    def __init__(self, message: str = "", *, committed: bool | None = True, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)


@_status(-11)
class SnapshotFailed(RaftError):
    """A snapshot could not be taken. The node keeps running."""


@_status(-12)
class StateDiverged(RaftError):
    """This node stopped because a command's outcome differed from the majority's. `index` is the first such command.

    Nodes compare whether `apply` raised, and with `Config(verify_results=True)` also what it returned. This node's
    state no longer matches the others. Find the cause, and then follow the instructions in the message. Restarting
    with the same state raises the same error.
    """


@_status(-30)
class HistoryLost(RaftError):
    """This node stopped because a majority continued without entries that this node knows to be committed.

    That happens when members restart from older copies of their directories. This node has changed nothing, and its
    directory (`path`) may hold the only copy of those entries. Back it up before the node rejoins.
    """


@_status(-28)
class MachineFailed(RaftError):
    """The store failed on this node, and the node stopped. `__cause__` is the exception that the store raised.

    Either `restore` raised, or `apply` raised an exception that indicates a problem with this node rather than with
    the command. With `Config(on_apply_error="stop")`, every exception from `apply` has this effect.
    """


@_status(-29)
class SessionExpired(RaftError):
    """The cluster has dropped the caller's session, so the outcome of the command is unknown.

    The next command opens a new session. See `RaftServiceClient` for how sessions work.
    """

    def __init__(self, message: str = "", *, committed: bool | None = None, **facts: Any) -> None:
        super().__init__(message, committed=committed, **facts)


@_status(-13)
class MembershipError(RaftError):
    """The membership change is not possible, either now or at all. The message says why."""


@_status(-14)
class Removed(MembershipError):
    """This node was removed from its cluster."""


@_status(-15)
class StorageError(RaftError):
    """The disk failed, or the data on it cannot be used. `path` is the file or directory."""


@_status(-16)
class DiskFull(StorageError):
    """The disk is full, or the log has reached its `disk_quota`. A running node raises it while it is paused."""


@_status(-17)
class CorruptData(StorageError):
    """A file is corrupt. The library never deletes or repairs it automatically."""


@_status(-18)
class WrongDirectory(StorageError):
    """The directory belongs to another node, cluster or application, or the node refuses this release of the
    application. The message then names the edits, and the ways out.
    """


@_status(-19)
class DirectoryInUse(StorageError):
    """The directory is in use by another node, in this process or another."""


@_status(-20)
class FormatTooNew(StorageError):
    """The directory or log was written by a newer version of your application or of this library."""


@_status(-21)
class ConnectionFailed(RaftError):
    """A node could not be reached. The message says why."""


@_status(-34)
class PermissionDenied(RaftError):
    """The role of the client's token or certificate does not allow the request. The call had no effect."""


@_status(-22)
class TlsError(ConnectionFailed):
    """A secret, token or certificate is missing, or one side rejected the other's. A certificate file that cannot be
    used also raises it.

    The message says which, and why. The call had no effect.
    """


@_status(-23)
class ClusterMismatch(ConnectionFailed):
    """The node at the other end belongs to a different cluster. The call had no effect.

    A client raises this if its cluster was bootstrapped again, or restored from a backup, at the same addresses.
    """


@_status(-24)
class Closed(RaftError):
    """The node or client is closed, or was closed during the call."""


@_status(-25)
class Forked(RaftError):
    """The node or client was created by the parent process, and cannot be used after a fork. Create a new one."""


@_status(-26)
class InternalError(RaftError):
    """A bug in the library (a Rust panic) stopped the node. Please report it."""


# The names of raftify-py for the errors that come nearest to them: a command that is not bytes, a
# command that `apply` cannot read, and a store that fails.
WrongArgumentError = EncodingError = InvalidArgument
DecodingError = ApplyError
SnapshotError = SnapshotFailed
RestoreError = MachineFailed


def error_from_json(source: str | bytes | Mapping[str, Any]) -> RaftError:
    """Returns the exception for an error object of the library. If the object cannot be read, this
    still returns an error and raises nothing."""
    if isinstance(source, Mapping):
        facts = source
    else:
        try:
            read: Any = json.loads(source)
        except ValueError, RecursionError:
            read = None
        facts = read if isinstance(read, dict) else {"message": repr(source)}
    code = facts.get("code")
    kind = _CLASS_BY_CODE.get(code, RaftError) if isinstance(code, int) else RaftError
    if facts.get("overloaded"):
        kind = OverloadTimeout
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


def plain_copy[E: RaftError](error: E) -> E:
    """Returns a copy of the error for another caller, because one exception object must not be
    raised in two tasks at once."""
    copy = _unpickle(type(error), error.message, error.__dict__)
    copy.__cause__ = error.__cause__
    return copy


def with_unknown_outcome(error: RaftError, message: str) -> RaftError:
    """Returns an error like this rejection, for a call of which another part may have been committed."""
    kind = RaftTimeout if isinstance(error, OverloadTimeout) else type(error)
    return _unpickle(kind, message, {**error.__dict__, "committed": None, "retryable": False})
