"""The library format: the version of the library's own parts, such as `Timed` and the kit.

Users' classes embed these parts, so the parts cannot use the class version. They use the cluster-wide
library format instead, which rises once every member requests the next one. One class serves all formats:

- A field or a part is added with `Annotated[int, Added(2, int)]`. Snapshots in older formats leave it out, and loading
  one gives it its default. Commands must not change it in an older format, unless it replaces a removed field.
- A field is replaced by marking it `Removed(2)`. Objects no longer have it: in every format they hold only the new
  fields, and convert them for older snapshots (`Converting`). Raising the format therefore moves no data.
- A field is held in another form than snapshots have with `Added(format, factory, converted=True)` (`Converting`).
  For a `dict[str, V]`, the annotation `OrderedTable[str, V]` is enough.
- An index over other fields is marked `Derived(factory)`. It is neither stored nor hashed, and
  `Replicated._finish_loading` rebuilds it.
- A command is added with `@added_in(2)`, or hidden from callers with `@internal_from(2)`. `@internal_in(3)` does both.
- A command that changes its behaviour compares `self.raft._format` with a constant that names the change, and its
  class is marked `@changed_in(2)`.

A store supports every format up to `NEWEST_FORMAT`, but requests only the newest one that changes it, because a cluster
cannot roll back past its format. A class requests the newest format that any of these markers names, in itself or in
one of its parts, or that it needs in order to activate a version (`machine.py`).

A field that users mark with `Since` works the same way: in the versions that lack it, it counts as `Added(NO_FORMAT, …)`.

The hash of a class version always describes format 1, so members on different releases agree on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from .definition.methods import Command

C = TypeVar("C", bound=Command[Any, Any, Any])
T = TypeVar("T", bound=type[Any])

#: The newest format that changed every replicated class, such as the encoding of calls or snapshots.
CLASS_FORMAT: Final = 2
#: The newest format that changed `SqliteStore`.
SQL_FORMAT: Final = 3
#: The newest format that this release supports.
NEWEST_FORMAT: Final = 6
#: The format of a field that no library format has.
NO_FORMAT: Final = 1 << 32
#: Precedes a call that a node makes on its own behalf. Nodes reject it from clients. MessagePack never uses C1.
INTERNAL_PREFIX: Final = b"\xc1raftify"

# Each constant below is the first format with one behaviour. Old entries replay by them, so never change a released one.

# ---- replicated classes ----------------------------------------------------------------------------------------------

#: Commands get and return values unchanged.
EXACT_VALUE_FORMAT: Final = 2
#: A refusal carries its subclass of `Refused` and its attributes to the caller.
REFUSED_SUBCLASS_FORMAT: Final = 2
#: A call may start with `INTERNAL_PREFIX`.
INTERNAL_CALL_FORMAT: Final = 2
#: A call may ask for the headroom above a quota (`call_format.split_headroom`).
HEADROOM_FORMAT: Final = 3
#: A class version is activated only if it passes the strict checks.
STRICT_UPGRADE_FORMAT: Final = 2
#: Those checks accept time zones and pydantic dataclasses.
EXTRA_TYPES_UPGRADE_FORMAT: Final = 3
#: A part in a dict of parts is kept while it has data, even if its `__len__` is 0.
EMPTY_PART_FORMAT: Final = 2
#: A snapshot may split the value of one dict key across rows.
SPLIT_VALUE_FORMAT: Final = 2
#: A call that creates a part in a dict of parts uses the defaults in its class body. Only such classes request this.
CLASS_DEFAULT_FORMAT: Final = 5
#: A `before=` version gets the old fields whose types are equal or wider, and a failed `upgrade` changes nothing. Only
#: classes with such a migration request this.
CARRY_OVER_FORMAT: Final = 6

# ---- alarms ----------------------------------------------------------------------------------------------------------

#: An alarm also takes a `timedelta`, or a string such as "1h30m".
ALARM_DURATION_FORMAT: Final = 2
#: Such a string is invalid if a number in it has no clear unit, as in "1h 30".
STRICT_DURATION_FORMAT: Final = 3
#: A new leader reports the time immediately.
EARLY_TIME_REPORT_FORMAT: Final = 2

# ---- the kit ---------------------------------------------------------------------------------------------------------

#: New names and keys have a maximum length.
LENGTH_LIMIT_FORMAT: Final = 2
#: Every change of a dict has its own version.
CHANGE_VERSION_FORMAT: Final = 2
#: The TTL of a dict key is stored with its value instead of as an alarm.
INLINE_TTL_FORMAT: Final = 2
#: The change feed of dicts has checkpoints, which let a reader watch only a prefix.
CHECKPOINT_FORMAT: Final = 2
#: A dict write that raises after its first keys leaves their changes intact in the change feed.
PARTIAL_WRITE_FORMAT: Final = 4
#: The limit of the change history also counts long names, and the wide characters of keys.
HISTORY_TEXT_FORMAT: Final = 4
#: A rate limiter carries used permits over to a changed rate or burst.
RATE_CHANGE_FORMAT: Final = 2
#: Idle rate limiters are pruned a page at a time instead of all in one command.
GRADUAL_PRUNING_FORMAT: Final = 3
#: Snapshots store the encoded entries of an `OrderedTable`, which need no sorting.
ORDERED_TABLE_FORMAT: Final = 3
#: Commands see the parts' public fields as they were before tables replaced them (`restored.py`).
RESTORED_FIELDS_FORMAT: Final = 4
#: A command that deletes many keys or returns many stored values stops at a size limit.
BOUNDED_STEP_FORMAT: Final = 4
#: The leader can evict idle rate limiters, the buffer of channels, and the fired timers of deleted queues.
BOOKKEEPING_EVICTION_FORMAT: Final = 4
#: Jobs are stored in the job table instead of in linked lists.
JOB_TABLE_FORMAT: Final = 2
#: A job may have a TTL.
JOB_TTL_FORMAT: Final = 2
#: A worker can wait for several queues, and an alarm ends that wait.
QUEUE_GROUP_FORMAT: Final = 2
#: The number of a queue's workers includes the busy ones.
BUSY_WORKER_COUNT_FORMAT: Final = 2
#: Dead letters are sorted by number instead of by their last failure.
SORTED_DEAD_LETTERS_FORMAT: Final = 2
#: A timer creates its queue when it is set instead of when it first fires.
TIMER_QUEUE_FORMAT: Final = 2
#: A cancelled timer stops waking the leader.
TIMER_CLEANUP_FORMAT: Final = 2
#: A timer that replaces another keeps a firing that is due, and waits for an unfinished job if it must not overlap.
TIMER_REPLACEMENT_FORMAT: Final = 2
#: At a quota, a timer skips its firings while its last job is stored.
TIMER_THROTTLE_FORMAT: Final = 3
#: A periodic timer has a minimum interval.
MIN_TIMER_INTERVAL_FORMAT: Final = 2
#: The firings of a cron timer may be more than 3,000 days apart.
LONG_CRON_SEARCH_FORMAT: Final = 2

# ---- SQL -------------------------------------------------------------------------------------------------------------

#: The log contains only writes that have succeeded on the leader.
PREPARED_SQL_FORMAT: Final = 2


class Added(NamedTuple):
    """Marks a field or a part as new in a library format."""

    format: int
    default: Callable[[], Any]
    #: Whether the class saves and loads this field itself (`Converting`).
    converted: bool = False


class Removed(NamedTuple):
    """Marks a field that exists only in the snapshots of older library formats. Its class is `Converting`."""

    format: int
    #: The format that added it.
    since: int = 1


class Derived(NamedTuple):
    """Marks an attribute that is computed from the fields. Commands must not depend on anything else about it."""

    default: Callable[[], Any]


class Converting(Protocol):
    """The methods of a class with `Removed` or converted fields.

    Digests hash the fields in memory, including the order of plain dicts. So a state that was loaded from an older format
    must equal the state that applied the log, in that order too.
    """

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        """Captures a field in short steps, while commands wait. Each step yields pieces of the field's value: dicts,
        lists or sets that add up to it, or the whole value for any other type. The pieces are consumed after commands
        have resumed, so they should be built lazily, from copies.
        """

    def _load_field(self, name: str, piece: Any) -> None:
        """Adds a piece of a field to an object that started with its defaults. Fields arrive in the order of their
        declaration, and may be split differently than they were saved.
        """


def changed_in(format: int) -> Callable[[T], T]:
    """Marks a class that behaves differently from this library format on."""

    def mark(cls: T) -> T:
        cls.__raftify_format__ = max(format, getattr(cls, "__raftify_format__", 1))
        return cls

    return mark


def added_in(format: int) -> Callable[[C], C]:
    """Marks a command that older library formats reject as unknown."""
    return _callable_in(range(format, NO_FORMAT))


def internal_from(format: int) -> Callable[[C], C]:
    """Marks a command that needs `INTERNAL_PREFIX` from this library format on."""
    return _callable_in(range(1, format))


def internal_in(format: int) -> Callable[[C], C]:
    """Marks a command that is new in this library format, and always needs `INTERNAL_PREFIX`."""
    return _callable_in(range(format, format))


def _callable_in(formats: range) -> Callable[[C], C]:
    def mark(command: C) -> C:
        command.formats = formats
        return command

    return mark


def prefix_for(formats: range | None, format: int) -> bytes:
    """Returns the prefix that a node's own call of a command needs in that library format."""
    return INTERNAL_PREFIX if formats is not None and format >= formats.stop else b""
