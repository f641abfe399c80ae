"""Records the calls of the clock and of sources of randomness during one run of a command, with `sys.monitoring`."""

import sys
import threading
from contextlib import suppress
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from ..._util.package_files import CODE_PREFIX
from .sources import SEED_CODE, SETSTATE_CODE, Source, Sources, is_class

#: Python reserves the other ids for debuggers, coverage, profilers and optimisers.
_TOOL_IDS: Final = (4, 3)
#: After this many calls, a call site is no longer observed in this run, so that a long loop runs at full speed.
_MAX_CALLS_PER_SITE: Final = 100

#: The id of a code object, and the offset of an instruction in it.
type _Site = tuple[int, int]


class Caller(NamedTuple):
    """A frame of the stack that has led to a source."""

    code: CodeType
    offset: int
    globals: dict[str, Any]
    #: The class that the frame was calling, or whose class method it was calling.
    called_class: type[Any] | None


class ObservedCall(NamedTuple):
    source: Source
    function: Any
    #: From the innermost frame outwards, up to the first frame of raftify_ffi.
    callers: list[Caller]


class CallObserver:
    """Holds a tool id only from `start` to `stop`. Without a free one, it observes nothing.

    Python reports the calls of all threads. Each uses up one of `calls_left`, but only those of the thread that created
    the observer are recorded. Once none are left, the sites that other threads reach are no longer observed.
    """

    def __init__(self, calls_left: int) -> None:
        self.calls_left = calls_left
        self._thread = threading.get_ident()
        self._tool_id: int | None = None
        self._sources = Sources()
        self._call_counts: dict[_Site, int] = {}
        self._called_classes: dict[_Site, type[Any]] = {}
        self._disabled_code: dict[int, CodeType] = {}
        self._calls: dict[tuple[Source | _Site, ...], ObservedCall] = {}

    def start(self) -> None:
        self._tool_id = _claim_tool_id()
        if self._tool_id is not None:
            sys.monitoring.register_callback(self._tool_id, sys.monitoring.events.CALL, self._on_call)
            sys.monitoring.set_events(self._tool_id, sys.monitoring.events.CALL)

    def stop(self) -> list[ObservedCall]:
        if self._tool_id is None:
            return []

        try:
            sys.monitoring.set_events(self._tool_id, 0)
            # A disabled site would stay so in the next run. `restart_events` would also undo what coverage has
            # disabled, so this makes Python instrument only the affected code again.
            for code in list(self._disabled_code.values()):
                sys.monitoring.set_local_events(self._tool_id, code, sys.monitoring.events.CALL)
                sys.monitoring.set_local_events(self._tool_id, code, 0)
        finally:
            sys.monitoring.free_tool_id(self._tool_id)
        return list(self._calls.values())

    def _on_call(self, code: CodeType, offset: int, function: Any, argument: Any) -> object:
        self.calls_left -= 1
        is_seeding = code is SEED_CODE or code is SETSTATE_CODE  # these sites stay enabled, or a seed would be missed
        if threading.get_ident() != self._thread:
            return self._disable(code) if self.calls_left <= 0 and not is_seeding else None

        try:
            if is_seeding:
                self._sources.note_seeding(sys._getframe(1))
                return None

            site = id(code), offset
            count = self._call_counts[site] = self._call_counts.get(site, 0) + 1
            if count > _MAX_CALLS_PER_SITE:
                return self._disable(code)
            if not code.co_filename.startswith(CODE_PREFIX):
                self._inspect(sys._getframe(1), site, function, argument)
        except Exception:
            pass  # Python would raise it in the command, whose outcome must be the same in every run
        return None

    def _disable(self, code: CodeType) -> object:
        self._disabled_code[id(code)] = code
        return sys.monitoring.DISABLE

    def _inspect(self, frame: FrameType, site: _Site, function: Any, argument: Any) -> None:
        if is_class(function):
            self._called_classes[site] = function
        elif is_class(argument):
            self._called_classes[site] = argument

        source = self._sources.find(frame, function, argument)
        if source is not None:
            callers = self._callers(frame)
            sites = [(id(caller.code), caller.offset) for caller in callers]
            self._calls[source, *sites] = ObservedCall(source, function, callers)

    def _callers(self, frame: FrameType | None) -> list[Caller]:
        callers = []
        while frame is not None and not frame.f_code.co_filename.startswith(CODE_PREFIX):
            called_class = self._called_classes.get((id(frame.f_code), frame.f_lasti))
            callers.append(Caller(frame.f_code, frame.f_lasti, frame.f_globals, called_class))
            frame = frame.f_back
        return callers


def _claim_tool_id() -> int | None:
    for tool_id in _TOOL_IDS:
        with suppress(ValueError):  # it is in use
            sys.monitoring.use_tool_id(tool_id, "raftify_ffi")
            return tool_id
    return None
