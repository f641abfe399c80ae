"""Traces the lines that a command runs, and the values of the variables at each.

When the values of two runs first differ, the previous line is the cause.
"""

import sys
import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Final

import msgspec

from .. import Replicated
from ._script import Moment
from ._states import places, state_of_object

#: The maximum number of lines traced for a command.
_MAX_TRACED_LINES: Final = 2000
_MAX_VALUE_CHARS: Final = 300
#: Path prefixes of files outside the application, which are not traced.
_UNTRACED_PREFIXES: Final = (
    str(Path(__file__).resolve().parent.parent) + "/",
    str(Path(msgspec.__file__).parent) + "/",
    *{sysconfig.get_paths()[name] + "/" for name in ("stdlib", "platstdlib", "purelib", "platlib")},
    "<",
)


def _values(name: str, value: Any) -> Iterator[tuple[str, str]]:
    if isinstance(value, Replicated):
        yield from state_of_object(value).items()
    elif name == "self" and hasattr(value, "__dict__"):
        for attribute, one in vars(value).items():
            yield from places(f"self.{attribute}", one)
    else:
        yield from places(name, value)


class Trace:
    """Traces the lines that this thread runs inside `with Trace() as trace:`."""

    def __init__(self) -> None:
        self.moments: list[Moment] = []
        self._before: Any = None
        #: Whether a function has just been entered.
        self._begins = False

    def __enter__(self) -> Trace:
        self._before = sys.gettrace()
        sys.settrace(self._called)
        return self

    def __exit__(self, *_: object) -> None:
        sys.settrace(self._before)

    def _called(self, frame: FrameType, event: str, argument: Any) -> Callable[..., Any] | None:
        if frame.f_code.co_filename.startswith(_UNTRACED_PREFIXES):
            return None
        self._begins = True
        return self._line

    def _line(self, frame: FrameType, event: str, argument: Any) -> Callable[..., Any] | None:
        if len(self.moments) >= _MAX_TRACED_LINES:
            return None
        sys.settrace(None)  # repr() may run the application's code
        try:
            seen = {
                place: text[:_MAX_VALUE_CHARS]
                for name, value in list(frame.f_locals.items())
                for place, text in _values(name, value)
            }
            if event == "return":
                seen.update((place, text[:_MAX_VALUE_CHARS]) for place, text in places("its result", argument))
            self.moments.append(Moment(frame.f_code.co_filename, frame.f_lineno, seen, self._begins))
        except Exception:
            pass  # skip values whose repr() fails
        finally:
            self._begins = False
            sys.settrace(self._called)
        return self._line


def line_before_they_differ(mine: list[Moment], theirs: list[Moment], outlives: bool) -> Moment | None:
    """Returns the line that caused a difference, or None if the traces do not differ.

    `outlives` means that the cause is a value from before the command. If a function starts with that value, the
    function itself is reported instead of its caller.
    """
    last: Moment | None = None
    for here, there in zip(mine, theirs):
        if here != there:
            return here if last is None or (outlives and here.is_first) else last
        last = here
    return None
