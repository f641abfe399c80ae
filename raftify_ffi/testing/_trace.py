"""The lines that a command runs, with the values at each of them.

Where the values of two runs begin to differ, the line before is the reason.
"""

from __future__ import annotations

import sys
import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Final

import msgspec

from .._replicated import Replicated
from ._script import Moment
from ._states import places, state_of_object

#: The number of lines after which a command is no longer followed.
_MOST: Final = 2000
_LONGEST: Final = 300
#: The beginnings of files that are not the program's own. Their lines are not looked at.
_OTHERS: Final = (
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
    """Follows the lines that this thread runs within `with Trace() as trace:`."""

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
        if frame.f_code.co_filename.startswith(_OTHERS):
            return None
        self._begins = True
        return self._line

    def _line(self, frame: FrameType, event: str, argument: Any) -> Callable[..., Any] | None:
        if len(self.moments) >= _MOST:
            return None
        sys.settrace(None)  # the texts of objects may be made by the program's code
        try:
            seen = {
                place: text[:_LONGEST]
                for name, value in list(frame.f_locals.items())
                for place, text in _values(name, value)
            }
            if event == "return":
                seen.update((place, text[:_LONGEST]) for place, text in places("its result", argument))
            self.moments.append(Moment(frame.f_code.co_filename, frame.f_lineno, seen, self._begins))
        except Exception:
            pass  # a text that cannot be made is not compared
        finally:
            self._begins = False
            sys.settrace(self._called)
        return self._line


def line_before_they_differ(mine: list[Moment], theirs: list[Moment], outlives: bool) -> Moment | None:
    """Returns the line that is the reason for a difference, or None if no value differs at any
    line.

    `outlives`: the reason is a value from before the command. A function that begins with it is
    then named itself, in place of its caller.
    """
    last: Moment | None = None
    for here, there in zip(mine, theirs):
        if here != there:
            return here if last is None or (outlives and here.is_first) else last
        last = here
    return None
