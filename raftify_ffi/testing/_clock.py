"""Shifts the clocks of a `check` process.

Otherwise two runs in the same second would agree on `int(time.time())` and on the date.
"""

import ctypes
import datetime
import gc
import time
from collections.abc import Callable
from typing import Any, Final

#: The log's time at the first entry of a check, in seconds since 1970. It is the same in all processes.
LOG_CLOCK_START: Final = 1_700_000_000.0


def set_clock(start: float) -> None:
    """Shifts every clock of this process, so that the wall clock now reads `start`.

    Call it before importing the application, which may import these functions by name.
    """
    seconds = start - time.time()
    # Monotonic clocks differ between machines too. They only move forward here, so that they stay positive.
    for name, shift in (("time", seconds), ("monotonic", start), ("perf_counter", start)):
        setattr(time, name, _shifted(getattr(time, name), shift))
        setattr(time, f"{name}_ns", _shifted(getattr(time, f"{name}_ns"), int(shift * 1e9)))
    for name in ("gmtime", "localtime", "ctime"):
        setattr(time, name, _defaulting(getattr(time, name), time.time))
    time.asctime = _defaulting(time.asctime, time.localtime)
    strftime = time.strftime
    time.strftime = lambda format, when=None, /: strftime(format, when or time.localtime())
    try:
        _set_datetime_ahead(datetime.timedelta(seconds=seconds))
    except AttributeError, IndexError, KeyError, TypeError:
        pass  # not CPython: a UTC time that is rounded may then be overlooked


def _shifted(clock: Callable[[], float], shift: float) -> Callable[..., float]:
    # Unlike a plain function, a staticmethod stays unbound when a class stores it, as the built-in clocks do.
    return staticmethod(lambda: clock() + shift)


def _defaulting(convert: Callable[[Any], Any], now: Callable[[], Any]) -> Callable[..., Any]:
    return staticmethod(lambda when=None, /: convert(now() if when is None else when))


def _set_datetime_ahead(span: datetime.timedelta) -> None:
    """Patches `datetime.now`, which reads the system clock without calling `time.time`.

    The codec would treat a subclass of `datetime` as a different type. So the type itself is patched, through the
    mapping behind its read-only `__dict__`.
    """
    methods: dict[str, Any] = gc.get_referents(datetime.datetime.__dict__)[0]
    now, utcnow = datetime.datetime.now, datetime.datetime.utcnow
    methods["now"] = classmethod(lambda cls, tz=None: now(tz) + span)
    methods["utcnow"] = classmethod(lambda cls: utcnow() + span)
    # `date.today` bypasses `time.time` too.
    gc.get_referents(datetime.date.__dict__)[0]["today"] = classmethod(lambda cls: cls.fromtimestamp(time.time()))
    for changed in (datetime.date, datetime.datetime):
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(changed))
