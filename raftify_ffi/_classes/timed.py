"""`Timed`: a class whose commands can set alarms, for example to expire a lease or a key.

A command cannot read a clock, because each node would see a different time. Instead, the leader proposes a command
that reports the elapsed time (`_node/classes/alarm_clock.py`). It does so only while an alarm is set, and uses only its
monotonic clock. So a clock that is set ahead never fires an alarm early, and time without a leader does not count.
A leader's first report includes the time since its predecessor's last one (`_node/classes/unreported_time.py`).
"""

import copy
import functools
import math
from collections.abc import Callable, Iterable, Iterator, Sized
from datetime import date, timedelta
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Final, Protocol

from msgspec import Meta

from .._apply.faults import is_node_fault
from .._capacity.ledger import Account, text_size
from .._context.moment import RUNNING
from .._context.restored_fields import lost_in
from .._ffi.durations import DURATION_FORMS, Duration, to_seconds
from .._formats import ALARM_DATE_FORMAT, ALARM_DURATION_FORMAT, NAN_ALARM_FORMAT, STRICT_DURATION_FORMAT
from .._tables.byte_table import ByteTable
from .._tables.keys import decode_float, decode_text, encode_float, encode_text
from .definition.format_markers import Derived, Removed, internal_from
from .definition.interface import ALARM_HANDLER, Interface
from .definition.methods import command
from .definition.replicated import Replicated, versions_of
from .definition.transactions import transactions_of
lazy from .definition.layout import Part

#: The maximum number of alarms that fire in one command, which blocks the application while it runs.
MAX_ALARMS_PER_COMMAND: Final = 1000
#: The memory for an alarm, apart from its name. A fresh alarm also counts for the copy of its name that `_due` will get.
_ALARM_BYTES: Final = 140


def _due_key(time: float, name: str) -> bytes:
    return encode_float(time) + encode_text(name)


def alarm_size(name: str) -> int:
    """Returns the bytes that a new alarm adds to the state."""
    return _ALARM_BYTES + text_size(name)


def checked_alarm_name(name: str) -> str:
    if not isinstance(name, str):
        raise TypeError(f"the name of an alarm must be a str, not {type(name).__name__}; convert it with str(…)")
    return name.encode().decode()  # a snapshot holds neither a subclass nor a lone surrogate


def _postpone(change: Callable[..., None], name: str, *arguments: float) -> None:
    """Leaves a change of an alarm to the end of the transaction. It must not fail there."""
    RUNNING.changes.postponed.append(functools.partial(change, checked_alarm_name(name), *arguments))


@lost_in(2, "heap")
class Alarms(Replicated):
    """The named, one-shot alarms of a `Timed` object."""

    _UNMEASURED: ClassVar[tuple[str, ...]] = ("fresh", "times")
    #: A transaction changes the alarms when it commits. Undoing a change would have to rebuild the order of a whole dict.
    _JOINS_TRANSACTIONS: ClassVar[bool] = True
    #: Like `Timed._MAX_START_DELAY_S`. A datastore's alarms lower it.
    _MAX_START_DELAY_S: ClassVar[float] = math.inf

    #: The total elapsed seconds, and the leader's last time report: its term, and the seconds counted in that term.
    passed: float
    term: int
    told: float
    #: The alarms set since that report, by name: the index of the command, and the delay in seconds. The delay starts
    #: at the leader's next report, so that no alarm fires early.
    fresh: dict[str, tuple[int, float]]
    #: A lower bound on the delays in `fresh`.
    shortest: float
    #: All other alarms: their due times by name, and the same entries in order. Format 1 stores that order as a heap.
    times: dict[str, float]
    heap: Annotated[list[tuple[float, str]], Removed(2)]
    _due: Annotated[ByteTable, Derived(ByteTable)]
    #: For `fresh` and `times`.
    _account: Annotated[Account, Derived(Account)]

    def __init__(self) -> None:
        self.passed, self.term, self.told = 0.0, 0, 0.0
        self.fresh, self.shortest = {}, 0.0
        self.times = {}

    if not TYPE_CHECKING:  # for subclasses that were written for release 0.1.0
        heap = property(lambda self: sorted((time, name) for name, time in self.times.items()))

    def set(self, name: str, seconds: Duration) -> None:
        """Sets an alarm to fire once after `seconds`. Replaces any alarm of the same name."""
        self._check_duration(name, seconds)
        self._set(name, seconds)

    def _check_duration(self, name: str, seconds: Duration) -> None:
        if seconds != seconds and self.raft._running_format() >= NAN_ALARM_FORMAT:
            raise ValueError(f"nan is not a valid duration for the alarm {name!r}; use {DURATION_FORMS}")
        if isinstance(seconds, date) and self.raft._running_format() >= ALARM_DATE_FORMAT:
            raise TypeError(
                f"the alarm {name!r} takes a duration, not a date; pass the time until then, as in "
                "`when.timestamp() - self.raft.now`"
            )

    def _set(self, name: str, seconds: Duration) -> None:
        """Takes nan as no delay. The kit uses this after it has changed its state, so that nothing is left without expiry."""
        if RUNNING.changes is not None:
            _postpone(self._set, name, self._seconds(seconds))
            return

        if type(seconds) is not float:
            self.cancel(name)  # even if the duration is invalid
            seconds = self._seconds(seconds)
        fresh, moment = self.fresh, self.raft
        if fresh.pop(name, None) is None:
            if name in self.times:
                self._due.pop(_due_key(self.times.pop(name), name))
                self._account.charge("", text_size(name))
            else:
                self._account.charge("", _ALARM_BYTES + text_size(name))
        if not fresh or seconds < self.shortest:
            self.shortest = seconds
        fresh[name] = moment.index, seconds
        moment._alarmed.set()

    def _size(self) -> float:
        """Returns the bytes that all alarms count for in the ledger."""
        return self._account.size + self._due.size

    def _seconds(self, duration: Duration) -> float:
        if self.raft._format < ALARM_DURATION_FORMAT or not isinstance(duration, (str, timedelta)):
            return float(duration)  # type: ignore[arg-type]  # format 1 takes only numbers
        seconds = to_seconds(duration)
        if self.raft._format < STRICT_DURATION_FORMAT and isinstance(duration, str) and (words := duration.split()):
            seconds = sum(map(to_seconds, words))  # format 2 reads any number without a unit as seconds
        if math.isnan(seconds):
            raise ValueError(f"{duration!r} is not a valid duration for an alarm; use {DURATION_FORMS}")
        return seconds

    def set_early(self, name: str, seconds: Duration) -> None:
        """Sets an alarm to fire once, after `seconds` at the latest.

        The delay starts at the leader's last time report, which may be long ago, so the alarm can fire early. Use this
        for a handler that checks the time and sets the alarm again if necessary, such as for a date or a fixed
        interval.
        """
        self._check_duration(name, seconds)
        self._set_early(name, seconds)

    def _set_early(self, name: str, seconds: Duration) -> None:
        if RUNNING.changes is not None:
            _postpone(self._set_early, name, self._seconds(seconds))
            return

        self.cancel(name)
        self._schedule(name, self.passed + max(0.0, self._seconds(seconds)))
        self._account.charge("", _ALARM_BYTES)
        self.raft._alarmed.set()

    def _schedule(self, name: str, time: float) -> None:
        self.times[name] = time = 0.0 if math.isnan(time) else time
        self._due.put(_due_key(time, name))

    def cancel(self, name: str) -> None:
        """Cancels the alarm, if it is set."""
        if RUNNING.changes is not None:
            _postpone(self.cancel, name)
            return

        if self.fresh.pop(name, None) is not None:
            self._account.charge("", -_ALARM_BYTES - text_size(name))
        if (time := self.times.pop(name, None)) is not None:
            self._account.charge("", -_ALARM_BYTES)
            self._due.pop(_due_key(time, name))

    def pass_time(self, term: int, at: float, seen: int) -> None:
        """Applies the leader's time report. When the leader read its clock, it had counted `at` seconds in its term and
        had applied commands up to index `seen`.
        """
        if term != self.raft._term:
            return  # another node leads now, and is counting the same time
        self.passed += max(0.0, at - (self.told if term == self.term else 0.0))
        self.raft._reported_at.pop((self.term, self.told), None)
        self.term, self.told = term, at
        self.raft._reported_at[term, at] = self.raft.now
        counting = []
        for name, (index, _) in self.fresh.items():
            if index > seen:
                break
            counting.append(name)
        for name in counting:
            self._account.charge("", -text_size(name))
            self._schedule(name, self.passed + self.fresh.pop(name)[1])
        if counting and self.fresh:
            self.shortest = min(seconds for _, seconds in self.fresh.values())

    def next(self) -> float | None:
        """Returns the seconds from the leader's last report until the next alarm, or None if none is counting down."""
        first = self._due.first_key()
        return None if first is None else decode_float(first) - self.passed

    def _until_report(self) -> float | None:
        """Returns the seconds from the leader's last report until an alarm needs the next one, or None."""
        return self.next()

    def _until_next_due(self) -> float | None:
        """Like `next`, but ignores the alarms that are due."""
        if self._next_time() > self.passed:
            return self.next()  # a scan would sort a page
        later = next(self._due.scan(self._first_later_key()), None)
        return None if later is None else decode_float(later[0]) - self.passed

    def _next_time(self) -> float:
        first = self._due.first_key()
        return math.inf if first is None else decode_float(first)

    def _is_due(self, name: str) -> bool:
        return self.times.get(name, math.inf) <= self.passed

    def _due_names(self) -> Iterator[str]:
        """Yields the alarms that are due, earliest first."""
        if self._next_time() <= self.passed:
            for key, _ in self._due.scan(stop=self._first_later_key()):
                yield decode_text(key[8:])

    def _first_later_key(self) -> bytes:
        return encode_float(math.nextafter(self.passed, math.inf))

    def _estimate(self, name: str) -> float | None:
        """Estimates when an alarm fires, by the log's clock. Nodes may disagree, so commands must not use it."""
        if name in self.fresh:
            return self.raft.now + self.fresh[name][1]
        if name not in self.times:
            return None
        # A node that has loaded a snapshot only knows that the report was no later than the last command.
        reported = self.raft._reported_at.get((self.term, self.told), self.raft.now)
        return reported + self.times[name] - self.passed

    def ringing(self) -> str | None:
        """Removes the earliest alarm that is due, and returns its name."""
        first = self._due.first_key()
        if first is None or decode_float(first) > self.passed:
            return None
        self.cancel(name := decode_text(first[8:]))
        return name

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Rebuilds the index, because the pickles of each release have another one."""
        vars(self).update(state, _due=ByteTable(), _account=Account())
        vars(self).pop("heap", None)
        for _ in self._finish_loading():
            pass

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        rows = ((decode_float(key), decode_text(key[8:])) for key, _ in copy.copy(self._due).scan())
        yield iter(lambda: list(islice(rows, MAX_ALARMS_PER_COMMAND)), [])  # a sorted list is a valid heap

    def _load_field(self, name: str, piece: Any) -> None:
        """Ignores the heap, which may have entries for alarms that were cancelled."""

    def _finish_loading(self) -> Iterator[None]:
        self._account.resize(_ALARM_BYTES * (len(self.fresh) + len(self.times)) + text_size(*self.fresh))
        for count, (name, time) in enumerate(self.times.items(), 1):
            self._schedule(name, time)
            if not count % MAX_ALARMS_PER_COMMAND:
                yield


class OwnAlarms(Protocol):
    """Alarms that a part stores itself, because they are too many for `Alarms`. They run on its clock, and the members
    work like the ones there.
    """

    @property
    def fresh(self) -> Sized: ...

    def start(self, passed: float, seen: int) -> None:
        """Sets the clock, and starts the delays that were set up to index `seen`."""

    def next(self) -> float | None: ...

    def ringing(self) -> str | None: ...


class Timed(Replicated):
    """The base class for a state machine, or a part of one, that needs timeouts or expiry.

    Commands call `self.alarms.set(name, seconds)` and `self.alarms.cancel(name)`. When an alarm fires, every node
    calls `on_alarm`.

    An alarm never fires early. It can be late by up to a tenth of its duration, plus any time without a leader, plus
    the latency of one command. Time counts across leader changes and planned restarts. If all nodes crash, they lose
    up to 10 seconds, or a tenth of the remaining time, and at most ten minutes.

    In a `Datastore`, only the leader calls `on_alarm`, within a second of the alarm's time. If that fails, the alarm is
    retried with a growing delay, until it succeeds or a command sets or cancels it.

    Example:
        ```python
        class Guests(Datastore, Timed):
            rooms: Table[str, int]

            @command
            def check_in(self, name: str, room: int) -> None:
                self.rooms[name] = room
                self.alarms.set(name, 60.0)

            def on_alarm(self, name: str) -> None:
                del self.rooms[name]
        ```
    """

    #: How many seconds the leader may wait before it starts the delay of a new alarm.
    _MAX_START_DELAY_S: ClassVar[float] = math.inf

    alarms: Alarms

    def __init__(self) -> None:
        self.alarms = Alarms()

    def _own_alarms(self) -> OwnAlarms | None:
        return None

    def _max_alarm_chars(self) -> float:
        """Returns the total length of names after which a command leaves further alarms to the next one."""
        return math.inf

    def __raftify_quota_report__(self, reached: Callable[[], list[str]]) -> tuple[Any, list[str]] | None:
        """Returns an internal command and its argument, if the part must learn the result of `Limits.reached`."""
        return None

    def on_alarm(self, name: str) -> None:
        """Override this to handle an alarm. It runs like a command, and may change the state."""
        raise NotImplementedError(f"{type(self).__name__} sets alarms, so it must define on_alarm(self, name)")

    @internal_from(2)
    @command(frees_space=True)
    def pass_time(self, term: int, at: Annotated[float, Meta(ge=0)], seen: int) -> None:
        """Advances the clock of the alarms. Only the leader proposes this command."""
        if RUNNING.changes is None:
            _fire_alarms(self, term, at, seen, self.on_alarm)
            return

        def handle(name: str) -> None:
            where = f"{type(self).__name__}.{ALARM_HANDLER}"
            transactions.run(where, self, lambda state, name: state.on_alarm(name), name)

        transactions = transactions_of(versions_of(type(self))[self.raft.version].layout)
        transactions.run_between(self, lambda: _fire_alarms(self, term, at, seen, handle))


def _fire_alarms(timed: Timed, term: int, at: float, seen: int, handle: Callable[[str], None]) -> None:
    timed.alarms.pass_time(term, at, seen)
    if (own := timed._own_alarms()) is not None and term == timed.raft._term:
        own.start(timed.alarms.passed, seen)
    failure: Exception | None = None
    chars_left = timed._max_alarm_chars()
    for _ in range(MAX_ALARMS_PER_COMMAND):
        if (name := timed.alarms.ringing()) is None and (own is None or (name := own.ringing()) is None):
            break
        if RUNNING.before_alarm is not None:
            RUNNING.before_alarm(timed)
        try:
            handle(name)
        except Exception as error:
            if is_node_fault(error):
                raise  # the command is applied again at the next start
            failure = failure or error  # the remaining alarms still fire
        if (chars_left := chars_left - len(name)) <= 0:
            break
    if failure is not None:
        raise failure


def timed_parts(interface: Interface) -> list[tuple[str, ...]]:
    """Returns the path to each `Timed` part; an empty path is the root object. Raises `TypeError` for a `Timed` part
    inside a dict, where its alarms would not be found.
    """
    found: list[tuple[str, ...]] = [()] if issubclass(interface.cls, Timed) else []
    for name, part in interface.parts.items():
        if not issubclass(part.cls, Timed):
            continue
        names = name.split(".")
        above = [interface.parts[".".join(names[: end + 1])] for end in range(len(names))]
        for one in above:
            if one.key is not None:
                raise TypeError(_in_dict(one, part))
        found.append(tuple(names))
    return found


def _in_dict(keyed: Part, part: Part) -> str:
    return (
        f"{keyed.where} is {keyed.text}, but {part.kind} sets alarms, which are not supported in a dict of parts; use "
        f"a single {part.kind} that stores all the entries by key"
    )


def timed_at(state: Any, names: tuple[str, ...]) -> Timed:
    """Returns the part at this path."""
    for name in names:
        state = state.__dict__[name]
    part: Timed = state
    return part
