"""`self.raft`: the context that a command may use in addition to the state and its arguments."""

import asyncio
import functools
import sys
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from .._errors import InvalidArgument
from .._formats import APPLICATION_THREAD_FORMAT, NEWEST_FORMAT
from .._model.byte_store_task import RUNS_BYTE_STORE
from .._util.process_hooks import after_fork_in_child, is_forked
from .index_gaps import IndexGap
from .random import EntryRandom
lazy from .._capacity.admission import Reservation

#: The only attribute name that the library reserves in a user's class.
RESERVED_ATTRIBUTE: Final = "raft"


class Moment:
    """The context of the current or most recent command. It is identical on every node and in every replay."""

    __slots__ = (
        "_alarmed", "_changed", "_entry", "_format", "_index_gaps", "_jobs", "_prefix_lengths", "_random", "_reads",
        "_reported_at", "_restore_id", "_strict", "_term", "index", "now", "version",
    )  # fmt: skip

    def __init__(self) -> None:
        #: The command's log index, which increases with every command.
        self.index = 0
        #: The log's clock, in seconds since 1970. It never goes backwards.
        self.now = 0.0
        #: The active version of the class.
        self.version = 1
        #: The encoded command while one is running, otherwise None.
        self._entry: bytes | None = None
        #: The index and the random number generator of the last command that used one.
        self._random: tuple[int, EntryRandom] | None = None
        #: The term in which the running command was appended to the log.
        self._term = 0
        #: The library format of the command (`_formats.py`).
        self._format = NEWEST_FORMAT
        #: Whether the class version rejects values that would lose data (`Versions.strict`).
        self._strict = True
        #: Set on this node when a command sets an alarm, or when a new state may contain alarms (`_classes/timed.py`).
        self._alarmed = asyncio.Event()
        #: When each part's last time report was logged, by its `term` and `told`. It is only for estimates (`_classes/timed.py`).
        self._reported_at: dict[tuple[int, float], float] = {}
        #: The queries that the command has reported as changed, with their arguments. None if this node has no watches
        #: (`watch_index.py`).
        self._changed: set[tuple[Any, ...]] | None = None
        #: The lengths of the prefixes that are watched on this node (`watch_index.py`).
        self._prefix_lengths: set[int] = set()
        #: Gets what the running watch of a datastore reads (`_datastore/queries/read_set.py`).
        self._reads: Any = None
        #: The jobs that the commands of a datastore without a node have put.
        self._jobs: list[Any] = []
        #: Identifies this node's copy of the state to its readers (`state_id.py`). Commands must not use it.
        self._restore_id = b""
        #: The indexes that restores have skipped, as far as this node knows. Commands must not use them.
        self._index_gaps: tuple[IndexGap, ...] = ()

    @property
    def random(self) -> EntryRandom:
        """A random number generator seeded from the command and its position in the log. Only commands can use it.

        Do not use it for secrets: anyone who can read the log can reproduce the numbers.
        """
        if self._entry is None or RUNNING.asks:
            raise RuntimeError(
                "self.raft.random is only available in commands; numbers drawn elsewhere would differ between nodes"
            )
        if self._random is None or self._random[0] != self.index:
            self._random = self.index, EntryRandom.of(self._entry, self.index, self.now, self._format)
        return self._random[1]

    def _is_command_in(self, formats: range) -> bool:
        """Returns whether this thread is running a command in one of these library formats."""
        return self._format in formats and self._entry is not None and not RUNNING.asks

    def _running_format(self) -> int:
        """Returns the library format for code that uses the object, also on a thread that a command has started."""
        return RUNNING.format or self._format

    def _changes(self, query: str, *arguments: object) -> None:
        """Reports that the command changes the result of this query of its part. The argument `...` stands for any."""
        if self._changed is not None:
            self._changed.add((query, *arguments))

    def _changes_all(self) -> None:
        """Reports that the command may change the result of any query."""
        if self._changed is not None:
            self._changed.add(())

    def __setstate__(self, state: tuple[None, dict[str, Any]]) -> None:
        """Gives an older release's pickle the attributes that were added since."""
        Moment.__init__(self)
        for name, value in state[1].items():
            if name != "_term_start":  # releases up to 0.7.0 have it
                setattr(self, name, value)

    def __deepcopy__(self, memo: dict[int, Any]) -> Moment:
        """Returns the running command's context if there is one, so that a part copied by a command shares it."""
        if RUNNING.moment is not None:
            return RUNNING.moment
        twin = type(self)()
        twin.index, twin.now, twin._format = self.index, self.now, self._format
        twin.version = self.version
        return twin

    def _bound(self, function: Callable[..., Any], state: object) -> Callable[..., Any]:
        """Binds a command to `state`. It can only be called from another command, and runs as part of that command."""
        if self._entry is not None and not RUNNING.asks:
            return function.__get__(state)  # type: ignore[no-any-return]

        @functools.wraps(function.__get__(state))
        def refused(*_: Any, **__: Any) -> Any:
            name = f"{type(state).__name__}.{function.__name__}"
            raise InvalidArgument(
                f"{name}() is a command, and calling it directly would change the state on this node only; use "
                f"`await raft.call({name}, …)`, or `raft.at(…).call` for a part"
            )

        return refused


class _Running(threading.local):
    """The context of the command running on this thread. Objects that the command creates inherit it, because they may
    become parts of the state.
    """

    moment: Moment | None = None
    #: Whether this thread is running a query. If the query was abandoned, a command may be running on another thread.
    asks: bool = False
    #: The memory that this query has reserved for its result (`costs.py`).
    reservation: Reservation | None = None
    #: The running command's drafts of the fields that the active version lacks (`_deterministic/inactive_fields.py`).
    drafts: Any = None
    #: In an activation, this gets each object and attribute that the application uses (`_migrations/field_access.py`).
    on_access: Callable[[Any, str], None] | None = None
    #: The version that is being activated, from `KEPT_ROWS_FORMAT` on.
    keeps_rows_in: int | None = None
    #: The library format of the running command or activation, or else 0.
    format: int = 0
    #: Whether the node of a class has started on this thread, or a testing tool runs the class in its place.
    has_node: bool = False
    #: In an activation's method, this gets what is assigned to tables (`_migrations/assigned_tables.py`).
    assigned_tables: Any = None
    #: In a command's first runs, this gets the rows of tables that it uses (`_tables/row_log.py`).
    row_log: Any = None
    #: In a time report, this gets the object whose alarm is about to fire (`_checks/mistakes/calls.py`).
    before_alarm: Callable[[Any], None] | None = None
    #: The changes of the running transaction, if the class is atomic (`_tables/changes.py`).
    changes: Any = None
    #: In another release's call, this gets the stored records that it decodes (`_datastore/rows/used_records.py`).
    used_records: Any = None


RUNNING: Final = _Running()


def _forget_forking_thread() -> None:
    """A pool forks its workers at its first use, which differs between the nodes, so their format must not depend on it."""
    RUNNING.has_node = False
    if RUNNING.format or RUNNING.asks:  # the child inherits the rest of that command's or query's context
        RUNNING.format = APPLICATION_THREAD_FORMAT


after_fork_in_child(_forget_forking_thread)


def command_format() -> int:
    """Returns the library format of the command or activation that this thread runs, or may be working for, or else 0."""
    if RUNNING.format:
        return RUNNING.format
    return APPLICATION_THREAD_FORMAT if may_work_for_command() else 0


def running_format() -> int:
    """Returns the library format for tables, and for objects without a node, which do not know a cluster's format."""
    return command_format() or NEWEST_FORMAT


def replays_format_before(format: int) -> bool:
    """Whether this thread runs a logged command or activation that is older than this library format."""
    return 0 < RUNNING.format < format


def may_work_for_command() -> bool:
    """Whether a command may have passed work to this thread, as it does to the threads or processes of a pool.

    The commands of a byte-level store count as well, because they have no format.

    This ignores whether any command is running. Otherwise unrelated threads would change their behaviour under load.
    """
    if RUNS_BYTE_STORE.get():
        return True
    if RUNNING.asks or RUNNING.has_node:
        return False
    if is_forked() or threading.current_thread() is not threading.main_thread():
        return True

    # A spawned child of multiprocessing has imported it. Any other process may lack it, or still be importing it.
    parent_process = getattr(sys.modules.get("multiprocessing"), "parent_process", None)
    return parent_process is not None and parent_process() is not None


def outside_transaction[T](function: Callable[..., T], *arguments: Any) -> T:
    """Calls a function that holds no rows, and whose changes are not undone."""
    changes, RUNNING.changes = RUNNING.changes, None
    try:
        return function(*arguments)
    finally:
        RUNNING.changes = changes


def in_format[T](format: int, function: Callable[..., T], *arguments: Any) -> T:
    """Calls a function, which uses tables and alarms as a command in that library format would."""
    outer, RUNNING.format = RUNNING.format, format
    try:
        return function(*arguments)
    finally:
        RUNNING.format = outer


def attributes_of(owner: object) -> dict[str, Any]:
    """Like `vars`, which an activation would count as a use of every field."""
    attributes: dict[str, Any] = object.__getattribute__(owner, "__dict__")
    return attributes


def share(moment: Moment, state: object) -> None:
    """Makes all parts of a state share one context, so that they see the same command."""
    for value in vars(state).values():
        for part in value.values() if type(value) is dict else (value,):
            theirs = getattr(part, RESERVED_ATTRIBUTE, None)
            if not isinstance(theirs, Moment):
                break  # the field holds no parts
            if theirs is not moment:
                moment.index, moment.now = max(moment.index, theirs.index), max(moment.now, theirs.now)
                part.__dict__[RESERVED_ATTRIBUTE] = moment
            share(moment, part)


class MomentAlone(Moment):
    """The context of an object that is used without a cluster. Each outermost command call increments the index and
    reads the time from the local clock.
    """

    __slots__ = ()

    def _running_format(self) -> int:
        return running_format()

    def _bound(self, function: Callable[..., Any], state: Any) -> Callable[..., Any]:
        method = function.__get__(state)
        if self._entry is not None:
            return method  # type: ignore[no-any-return]

        @functools.wraps(method)
        def command(*arguments: Any, **named: Any) -> Any:
            share(self, state)
            self.index, self.now, self._entry = self.index + 1, max(self.now, time.time()), b""
            before, RUNNING.moment = RUNNING.moment, self
            try:
                return in_format(command_format(), state.__raftify_call__, function, arguments, named)
            finally:
                self._entry, RUNNING.moment = None, before

        return command
