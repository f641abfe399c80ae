"""`self.raft`: the facts that a command may use beside the state and its arguments."""

from __future__ import annotations

import asyncio
import functools
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from .._errors import InvalidArgument
from .formats import NEWEST_FORMAT
from .random import EntryRandom

#: The library's name in a user's class; everything of ours stands under it.
OURS: Final = "raft"


class Moment:
    """The context of the current or most recent command. It is identical on every node and in every replay."""

    __slots__ = ("_alarmed", "_changed", "_entry", "_format", "_random", "_strict", "_term", "index", "now")

    def __init__(self) -> None:
        #: The command's log index, which increases with every command.
        self.index = 0
        #: The log's clock, in seconds since 1970. It never goes backwards.
        self.now = 0.0
        #: The bytes of the command while one runs, otherwise None.
        self._entry: bytes | None = None
        #: The generator of random numbers of the last command that used one, with the index of that
        #: command.
        self._random: tuple[int, EntryRandom] | None = None
        #: The leader's term in which the command that runs was written.
        self._term = 0
        #: The library format of the command (`formats.py`).
        self._format = NEWEST_FORMAT
        #: Whether the class version rejects values that would lose data (`Versions.strict`).
        self._strict = True
        #: Set on this node when a command sets an alarm, or a state comes that may have some (`timed.py`).
        self._alarmed = asyncio.Event()
        #: The queries that the command has named as changed, each with its arguments. None on a node where nobody
        #: watches (`watch_index.py`).
        self._changed: set[tuple[Any, ...]] | None = None

    @property
    def random(self) -> EntryRandom:
        """A random number generator seeded from the command and its position in the log. Only commands can use it.

        Do not use it for secrets: anyone who can read the log can reproduce the numbers.
        """
        if self._entry is None or RUNNING.asks:
            raise RuntimeError(
                "self.raft.random is there in commands alone: what is drawn elsewhere is not the same on every node"
            )
        if self._random is None or self._random[0] != self.index:
            self._random = self.index, EntryRandom.of(self._entry, self.index, self.now)
        return self._random[1]

    def _changes(self, query: str, *arguments: object) -> None:
        """Notes that the command changes what this query of its part reads."""
        if self._changed is not None:
            self._changed.add((query, *arguments))

    def _changes_all(self) -> None:
        """Notes that the command may change what any query reads."""
        if self._changed is not None:
            self._changed.add(())

    def __deepcopy__(self, memo: dict[int, Any]) -> Moment:
        """A part that a command copies belongs to the same command."""
        if RUNNING.moment is not None:
            return RUNNING.moment
        twin = type(self)()
        twin.index, twin.now, twin._format = self.index, self.now, self._format
        return twin

    def _bound(self, function: Callable[..., Any], state: object) -> Callable[..., Any]:
        """Returns a command as a method of `state`. Called within another command, it is a part of
        that one."""
        if self._entry is not None and not RUNNING.asks:
            return function.__get__(state)  # type: ignore[no-any-return]

        @functools.wraps(function.__get__(state))
        def refused(*_: Any, **__: Any) -> Any:
            name = f"{type(state).__name__}.{function.__name__}"
            raise InvalidArgument(
                f"{name}() outside of a command would change the state of this node alone; use: await raft.call({name}, …), and for a part "
                "raft.at(…).call"
            )

        return refused


class _Running(threading.local):
    """The moment of the command that this thread runs. Objects that the command makes get it, because
    they may become parts of the state."""

    moment: Moment | None = None
    #: Whether this thread runs a query. A command may run on another one, if the query was given up.
    asks: bool = False


RUNNING: Final = _Running()


def share(moment: Moment, state: object) -> None:
    """Gives all parts of a state the same moment, so that they belong to one command."""
    for value in vars(state).values():
        for part in value.values() if type(value) is dict else (value,):
            theirs = getattr(part, OURS, None)
            if not isinstance(theirs, Moment):
                break  # the field holds no parts
            if theirs is not moment:
                moment.index, moment.now = max(moment.index, theirs.index), max(moment.now, theirs.now)
                part.__dict__[OURS] = moment
            share(moment, part)


class MomentAlone(Moment):
    """The facts for an object without a cluster. Each command that is called from outside counts as
    one more, at the time of this computer's clock."""

    __slots__ = ()

    def _bound(self, function: Callable[..., Any], state: object) -> Callable[..., Any]:
        method = function.__get__(state)
        if self._entry is not None:
            return method  # type: ignore[no-any-return]

        @functools.wraps(method)
        def command(*arguments: Any, **named: Any) -> Any:
            share(self, state)
            self.index, self.now, self._entry = self.index + 1, max(self.now, time.time()), b""
            before, RUNNING.moment = RUNNING.moment, self
            try:
                return method(*arguments, **named)
            finally:
                self._entry, RUNNING.moment = None, before

        return command
