"""Recognizes the exceptions that the host process causes in a store: by its threads, its exit, its signal handlers and
its settings. Another node, or a replay, would apply the same command without them.

Python gives most of them no type of their own, so this module has to compare messages. It does that only for exceptions
that Python itself has raised. Otherwise a client could stop every node through `raise RuntimeError(argument)`.
"""

from __future__ import annotations

import inspect
import opcode
import signal
import sys
import threading
import traceback
from concurrent.futures import BrokenExecutor
from itertools import pairwise
from types import FrameType
from typing import Final

from .._util.package_files import CODE_PREFIX
from .interpreter_settings import SETTINGS_AT_START, InterpreterSettings

_RAISE: Final = opcode.opmap["RAISE_VARARGS"]

_CLOSE_FIRST: Final = "close the node before the program ends, and before you close anything that its store uses"
_CREATE_ON_LOOP: Final = "create the store's asyncio objects on the node's event loop"
_USE_MAIN_THREAD: Final = "move that call out of the store, which does not run on the main thread"

#: The name of an exception's class, the start of its message, and the remedy.
_THREAD_ERRORS: Final = (
    ("RuntimeError", "cannot schedule new futures after", _CLOSE_FIRST),
    ("RuntimeError", "can't create new thread at interpreter shutdown", _CLOSE_FIRST),
    ("RuntimeError", "can't fork at interpreter shutdown", _CLOSE_FIRST),
    ("RuntimeError", "can't register atexit after shutdown", _CLOSE_FIRST),
    ("RuntimeError", "Executor shutdown has been called", _CLOSE_FIRST),
    ("RuntimeError", "Event loop is closed", _CREATE_ON_LOOP),
    ("RuntimeError", "can't start new thread", "raise the process's limit on threads or memory"),
    ("PythonFinalizationError", "", _CLOSE_FIRST),
    ("ValueError", "Pool not running", _CLOSE_FIRST),
    ("ValueError", "signal only works in main thread", _USE_MAIN_THREAD),
    ("ProgrammingError", "Cannot operate on a closed database", _CLOSE_FIRST),
    ("ProgrammingError", "SQLite objects created in a thread", "pass check_same_thread=False to sqlite3.connect"),
)
_CLASS_NAMES: Final = {"RecursionError", *(class_name for class_name, _, _ in _THREAD_ERRORS)}
_OTHER_LOOP_ENDINGS: Final = ("is bound to a different event loop", "attached to a different loop")
_CLOSED_FILE_ENDINGS: Final = ("closed file", "closed file.", "closed shelf")


def host_fault_remedy(error: BaseException) -> str | None:
    """Returns what the user must change if the host process has caused this exception, and otherwise None.

    It also follows `raise … from None`: a store that rejects a command because of such an error does so on one node.
    """
    one: BaseException | None = error
    seen: set[int] = set()
    while one is not None and id(one) not in seen:
        if (remedy := _remedy(one)) and (one is error or not _is_handled_outside_store(one)):
            return remedy
        seen.add(id(one))
        one = one.__cause__ or one.__context__
    return None


def _remedy(error: BaseException) -> str | None:
    if _is_from_signal_handler(error):
        return "use loop.add_signal_handler instead of a signal handler that raises an exception inside the store"
    if isinstance(error, BrokenExecutor):
        return "find out what ended the executor's workers"
    may_match = type(error).__name__ in _CLASS_NAMES or isinstance(error, Warning)
    if may_match and _is_raised_by_python(error):
        return _thread_remedy(error) or _setting_remedy(error)
    return None


def _is_handled_outside_store(error: BaseException) -> bool:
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
    # Exit handlers close files. At other times, the command may have closed the file itself, on every node.
    if type(error) is ValueError and message.endswith(_CLOSED_FILE_ENDINGS) and not threading.main_thread().is_alive():
        return _CLOSE_FIRST
    return None


def _setting_remedy(error: BaseException) -> str | None:
    """Recognizes the error of a setting that has become stricter since the node started."""
    if (before := SETTINGS_AT_START.get()) is None:
        return None
    now = InterpreterSettings()
    has_too_many_digits = isinstance(error, ValueError) and _message_of(error).startswith("Exceeds the limit (")

    if isinstance(error, Warning) and now.may_raise(error) and not before.may_raise(error):
        change = "turning warnings into errors"
    elif isinstance(error, RecursionError) and now.recursion_limit < before.recursion_limit:
        change = "lowering the recursion limit"
    elif has_too_many_digits and now.max_int_digits < before.max_int_digits:
        change = "lowering the limit on an integer's digits"
    else:
        return None
    return f"keep the program from {change} after the node has started"


def _is_from_signal_handler(error: BaseException) -> bool:
    """A handler runs between any two instructions of the main thread, so it appears as a call in the traceback.

    This runs for every rejected command, so it skips the library's own frames, and avoids generators.
    """
    caller = error.__traceback__
    while caller is not None and (callee := caller.tb_next) is not None:
        is_ours = callee.tb_frame.f_code.co_filename.startswith(CODE_PREFIX)
        if not is_ours and _is_signal_handler(callee.tb_frame, caller.tb_frame):
            return True
        caller = callee
    return False


def _is_signal_handler(frame: FrameType, caller: FrameType) -> bool:
    """Recognizes a handler by its arguments, a number and the interrupted frame, because it may have uninstalled itself."""
    code = frame.f_code
    variables = frame.f_locals
    try:
        arguments = [variables[name] for name in code.co_varnames[: code.co_argcount]]
    except KeyError:  # as after `del number, frame`
        handlers = map(signal.getsignal, signal.valid_signals())
        return any(getattr(handler, "__code__", None) is code for handler in handlers)

    if code.co_flags & inspect.CO_VARARGS:
        rest = variables.get(code.co_varnames[code.co_argcount + code.co_kwonlyargcount])
        arguments += rest if isinstance(rest, tuple) else ()
    for first, second in pairwise(arguments):
        if second is caller:
            return isinstance(first, int)
    return False
