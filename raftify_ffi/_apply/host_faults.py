"""Recognizes the exceptions that the host process causes in a store: by its threads, its exit, its signal handlers and
its settings. Another node, or a replay, would apply the same command without them.

That takes evidence from outside the command. A closed connection is none, because a command may have closed it on
every node. Such an exception is doubtful, and the other voters' outcomes decide (S17).

Python gives most of these errors no type of their own, so this module compares messages. It does that only for exceptions
that Python itself has raised. Otherwise a client could stop every node through `raise RuntimeError(argument)`.
"""

import asyncio
import inspect
import math
import opcode
import signal
import sys
import threading
import traceback
from concurrent.futures import BrokenExecutor
from itertools import pairwise
from types import FrameType
from typing import Final, NamedTuple

from .._util.package_files import CODE_PREFIX
from .global_settings import CURRENT_TRACKER, GlobalSettings

_RAISE: Final = opcode.opmap["RAISE_VARARGS"]

_CLOSE_FIRST: Final = "close the node before the program ends, and before you close anything that its store uses"
_CREATE_ON_LOOP: Final = "create the store's asyncio objects on the node's event loop"
_USE_MAIN_THREAD: Final = "move that call out of the store, which does not run on the main thread"
_USE_LOOP_HANDLER: Final = (
    "use loop.add_signal_handler instead of a signal handler that raises an exception inside the store"
)
_OR_REFUSE: Final = "if the command does this on every node, catch the error and raise Refused after the except block"

#: The name of an exception's class, the start of its message, and the remedy.
_THREAD_ERRORS: Final = (
    ("RuntimeError", "Event loop is closed", _CREATE_ON_LOOP),
    ("ValueError", "signal only works in main thread", _USE_MAIN_THREAD),
    ("ProgrammingError", "SQLite objects created in a thread", "pass check_same_thread=False to sqlite3.connect"),
)
_NO_THREADS_MESSAGE: Final = "can't start new thread"
_OTHER_LOOP_ENDINGS: Final = ("is bound to a different event loop", "attached to a different loop")

#: Python raises these as a `RuntimeError` only while the interpreter or the event loop shuts down.
_SHUTDOWN_MESSAGES: Final = (
    "cannot schedule new futures after interpreter shutdown",
    "can't create new thread at interpreter shutdown",
    "can't fork at interpreter shutdown",
    "can't register atexit after shutdown",
    "Executor shutdown has been called",
)
_CLOSED_EXECUTOR_MESSAGE: Final = "cannot schedule new futures after shutdown"
_WORKER_MODULE: Final = "concurrent.futures.thread"
_CLOSED_RESOURCE_ENDINGS: Final = ("closed file", "closed shelf", "closed database", "Pool not running")

#: The classes of all errors that are recognized here, apart from warnings and broken executors.
_CLASS_NAMES: Final = {"ProgrammingError", "PythonFinalizationError", "RecursionError", "RuntimeError", "ValueError"}
#: A command can request these itself, to limit its own duration.
_TIMER_SIGNALS: Final = (signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF)


class HostCause(NamedTuple):
    """Says that the host process may have caused an exception."""

    #: What the user must change. None if a command can cause the same exception on every node.
    remedy: str | None


def host_cause(error: BaseException, *, is_refused: bool) -> HostCause | None:
    """Returns None if the host process cannot have caused this exception. It ignores the exception's causes.

    `is_refused` means that `raise Refused(…) from None` hides it, with which a store rejects a command that would stop
    every node. Catch-all handlers do that too, so it hides only mistakes in the code, and no condition of this process.
    """
    if (number := _signal_that_raised(error)) is not None:
        return HostCause(None if is_refused and number in _TIMER_SIGNALS else _USE_LOOP_HANDLER)
    if isinstance(error, BrokenExecutor):
        return HostCause(f"find out what ended the executor's workers; {_OR_REFUSE}")
    if not _is_recognizable(error):
        return None

    message = _message_of(error).rstrip(".")
    if type(error) is RuntimeError and message.startswith(_NO_THREADS_MESSAGE):
        return HostCause(f"raise the process's limit on threads or memory; {_OR_REFUSE}")
    if _is_caused_by_shutdown(error):
        return HostCause(_CLOSE_FIRST)
    if remedy := _setting_remedy(error):
        return HostCause(remedy)
    if remedy := _thread_remedy(error):
        return HostCause(None if is_refused else remedy)

    is_closed = message == _CLOSED_EXECUTOR_MESSAGE or message.endswith(_CLOSED_RESOURCE_ENDINGS)
    return HostCause(None) if is_closed or _is_caused_by_recent_setting(error) else None


def is_from_signal_handler(error: BaseException) -> bool:
    return _signal_that_raised(error) is not None


def _is_recognizable(error: BaseException) -> bool:
    may_match = type(error).__name__ in _CLASS_NAMES or isinstance(error, Warning)
    return may_match and _is_raised_by_python(error)


def is_handled_outside_store(error: BaseException) -> bool:
    """A program may run its event loop in an `except` block. That exception is then the context of all others."""
    catcher = error.__traceback__ and error.__traceback__.tb_frame
    return any(frame is catcher for frame, _ in traceback.walk_stack(inspect.currentframe()))


def _is_raised_by_python(error: BaseException) -> bool:
    """Returns whether the exception comes from native code or from the standard library."""
    if (last := error.__traceback__) is None:
        return False
    while last.tb_next is not None:
        last = last.tb_next

    package = str(last.tb_frame.f_globals.get("__name__")).partition(".")[0]
    instruction = last.tb_frame.f_code.co_code[last.tb_lasti : last.tb_lasti + 1]
    return package in sys.stdlib_module_names or _RAISE not in instruction


def _message_of(error: BaseException) -> str:
    """Avoids `str(error)`, which may run the application's code."""
    return error.args[0] if error.args and isinstance(error.args[0], str) else ""


def _thread_remedy(error: BaseException) -> str | None:
    message = _message_of(error)
    for class_name, start, remedy in _THREAD_ERRORS:
        if type(error).__name__ == class_name and message.startswith(start):
            return remedy

    if type(error) is RuntimeError and message.endswith(_OTHER_LOOP_ENDINGS):
        return _CREATE_ON_LOOP
    return None


def _is_caused_by_shutdown(error: BaseException) -> bool:
    message = _message_of(error)
    if not isinstance(error, RuntimeError):
        return message.rstrip(".").endswith(_CLOSED_RESOURCE_ENDINGS) and _is_interpreter_exiting()
    if message == _CLOSED_EXECUTOR_MESSAGE:
        # Python shuts all executors down as soon as the main thread ends.
        return not threading.main_thread().is_alive() or _is_from_default_executor(error)
    return type(error).__name__ == "PythonFinalizationError" or message.startswith(_SHUTDOWN_MESSAGES)


def _is_interpreter_exiting() -> bool:
    """Exit handlers run once only daemon threads are left. A program can outlive its main thread."""
    return all(thread.daemon or not thread.is_alive() for thread in threading.enumerate())


def _is_from_default_executor(error: BaseException) -> bool:
    *callers, submit = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    executor = getattr(asyncio._get_running_loop(), "_default_executor", None)
    if executor is not None:
        return submit.f_locals.get("self") is executor

    # uvloop does not expose it. If a worker has run the function, the error is about another executor.
    uses_to_thread = any(frame.f_code is asyncio.to_thread.__code__ for frame in callers)
    has_reached_worker = any(frame.f_globals.get("__name__") == _WORKER_MODULE for frame in callers)
    return uses_to_thread and not has_reached_worker


def _setting_remedy(error: BaseException) -> str | None:
    """Recognizes the error of a setting that the host has made stricter since the node started."""
    if (tracker := CURRENT_TRACKER.get()) is None:
        return None
    change = _stricter_setting(error, *tracker.actual_and_expected())
    return None if change is None else f"keep the program from {change} after the node has started"


def _is_caused_by_recent_setting(error: BaseException) -> bool:
    """A setting that has changed while a command ran may be the work of the command or of the host."""
    tracker = CURRENT_TRACKER.get()
    return tracker is not None and _stricter_setting(error, GlobalSettings.current(), tracker.initial) is not None


def _stricter_setting(error: BaseException, actual: GlobalSettings, expected: GlobalSettings) -> str | None:
    """Describes the change of a setting that explains this exception."""
    has_too_many_digits = isinstance(error, ValueError) and _message_of(error).startswith("Exceeds the limit (")

    if isinstance(error, Warning) and actual.may_raise(error) and not expected.may_raise(error):
        return "turning warnings into errors"
    if isinstance(error, RecursionError) and actual.recursion_limit < expected.recursion_limit:
        return "lowering the recursion limit"
    if has_too_many_digits and 0 < actual.max_int_digits < (expected.max_int_digits or math.inf):
        return "lowering the limit on an integer's digits"
    return None


def _signal_that_raised(error: BaseException) -> int | None:
    """A handler runs between any two instructions of the main thread, so it appears as a call in the traceback.

    This runs for every rejected command, so it skips the library's own frames, and avoids generators.
    """
    caller = error.__traceback__
    while caller is not None and (callee := caller.tb_next) is not None:
        is_ours = callee.tb_frame.f_code.co_filename.startswith(CODE_PREFIX)
        if not is_ours and (number := _signal_handled_by(callee.tb_frame, caller.tb_frame)) is not None:
            return number
        caller = callee
    return None


def _signal_handled_by(frame: FrameType, caller: FrameType) -> int | None:
    """Recognizes a handler by its arguments, a number and the interrupted frame, because it may have uninstalled itself."""
    code = frame.f_code
    variables = frame.f_locals
    try:
        arguments = [variables[name] for name in code.co_varnames[: code.co_argcount]]
    except KeyError:  # as after `del number, frame`
        for number in signal.valid_signals():
            if getattr(signal.getsignal(number), "__code__", None) is code:
                return number
        return None

    if code.co_flags & inspect.CO_VARARGS:
        rest = variables.get(code.co_varnames[code.co_argcount + code.co_kwonlyargcount])
        arguments += rest if isinstance(rest, tuple) else ()
    for first, second in pairwise(arguments):
        if second is caller:
            return first if isinstance(first, int) else None
    return None
