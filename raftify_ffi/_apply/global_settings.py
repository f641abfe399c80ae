"""Tells whether the host program or a command has changed the interpreter's global settings.

Every node has the settings from before its start, and makes the changes that commands make. Any
other change happens in one process, and at no defined place in the log, so an error that it causes
is a node fault (`host_faults.py`).

A change counts as the host's only if no node in the process had a command in progress. If the host
makes it during a command, the error becomes an outcome, which the nodes compare (S17). The opposite
mistake would stop every node, and again at every start.
"""

import _thread
import asyncio
import operator
import re
import sys
import traceback
import warnings
from contextvars import ContextVar
from typing import Any, Final
from weakref import WeakSet

from msgspec import Struct

from .._util.process_hooks import after_fork_in_child


class GlobalSettings(Struct, frozen=True, eq=False):
    """The settings that can make a command fail."""

    #: Compared by identity, which shows that a command has set a filter that already existed.
    warning_filters: tuple[Any, ...]
    recursion_limit: int
    #: 0 means no limit.
    max_int_digits: int

    @classmethod
    def current(cls) -> GlobalSettings:
        return cls(tuple(warnings.filters), sys.getrecursionlimit(), sys.get_int_max_str_digits())

    def are_current(self) -> bool:
        filters = warnings.filters
        return (
            self.recursion_limit == sys.getrecursionlimit()
            and self.max_int_digits == sys.get_int_max_str_digits()
            and len(self.warning_filters) == len(filters)
            and all(map(operator.is_, self.warning_filters, filters))
        )

    def with_change(self, old: GlobalSettings, new: GlobalSettings) -> GlobalSettings:
        """Returns these settings with whatever has changed from `old` to `new`."""
        foreign = {id(one) for one in old.warning_filters if one not in self.warning_filters}
        keeps_recursion_limit = new.recursion_limit == old.recursion_limit
        keeps_max_int_digits = new.max_int_digits == old.max_int_digits
        return GlobalSettings(
            tuple(one for one in new.warning_filters if id(one) not in foreign),
            self.recursion_limit if keeps_recursion_limit else new.recursion_limit,
            self.max_int_digits if keeps_max_int_digits else new.max_int_digits,
        )

    def may_raise(self, warning: Warning) -> bool:
        """Returns whether the filters turn this warning into an error, in any module of its traceback."""
        frames = traceback.walk_tb(warning.__traceback__)
        modules = {str(frame.f_globals.get("__name__")) for frame, _ in frames}

        for action, message, category, module, line in self.warning_filters:
            if not isinstance(warning, category):
                continue
            if message is not None and not _matches(message, str(warning)):
                continue
            if module is not None and not any(_matches(module, name) for name in modules):
                continue
            if action == "error":
                return True
            if module is None and not line:
                return False
        return False


def _matches(pattern: re.Pattern[str] | str, text: str) -> bool:
    """Python's default filters contain plain strings."""
    return pattern == text if isinstance(pattern, str) else bool(pattern.match(text))


class SettingsTracker:
    """Tracks the settings that one node would have without the host's changes.

    The node applies commands only between `resume` and `pause`.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._is_applying = False
        self.expected = GlobalSettings.current()
        #: The settings at the start, without the changes of commands.
        self.initial = self.expected

    def start(self) -> None:
        """Accepts the current settings as the program's. Called by the task that applies commands."""
        with _process.lock:
            self.initial = self.expected = _process.observe()
            _process.trackers.add(self)
        CURRENT_TRACKER.set(self)

    @property
    def is_applying(self) -> bool:
        return self._is_applying and self._loop.is_running()

    def resume(self) -> None:
        with _process.lock:
            _process.observe()
            self._is_applying = True

    def pause(self) -> None:
        with _process.lock:
            _process.observe()
            self._is_applying = False

    def actual_and_expected(self) -> tuple[GlobalSettings, GlobalSettings]:
        with _process.lock:
            return _process.observe(), self.expected


class _Process:
    """The trackers of all nodes in this process, which share its settings."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        #: Reentrant, because a garbage collection can finalize the task of an abandoned node.
        self.lock = _thread.RLock()
        self.trackers: WeakSet[SettingsTracker] = WeakSet()
        self._last_seen = GlobalSettings.current()

    def observe(self) -> GlobalSettings:
        """Returns the settings, and passes the changes of commands to all trackers. Needs the lock."""
        old = self._last_seen
        if old.are_current():
            return old

        new = self._last_seen = GlobalSettings.current()
        if any(tracker.is_applying for tracker in self.trackers):
            for tracker in self.trackers:
                tracker.expected = tracker.expected.with_change(old, new)
        return new


_process: Final = _Process()
after_fork_in_child(_process.reset)

#: Set in the task that applies commands.
CURRENT_TRACKER: Final[ContextVar[SettingsTracker | None]] = ContextVar("raftify_settings", default=None)
