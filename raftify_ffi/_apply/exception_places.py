"""Finds where a store has raised an unexpected exception. Nodes, `check` and `rehearse` warn once for each place."""

import functools
import linecache
import traceback
from typing import NamedTuple

from .._errors import RaftError, Refused
from .._util.blame import blamed_name
from .._util.escape import escape
from .._util.ignore_comments import has_ignore_comment
from .._util.module_origins import is_application
from .._util.package_files import CODE_PREFIX
from .replies import text_of


class ExceptionPlace(NamedTuple):
    #: The name of the exception's type.
    kind: str
    #: The name of a file, or of a method if the traceback does not show the cause.
    name: str
    #: 0 for a method.
    line: int
    is_in_application: bool

    @property
    def location(self) -> str:
        return f"{self.name}:{self.line}" if self.line else self.name

    def is_silenced(self) -> bool:
        return bool(self.line) and has_ignore_comment("exception", [linecache.getline(self.name, self.line)])

    def warning(self, source: str, error: BaseException) -> str:
        """`source` is what raised the exception, such as "a query"."""
        is_handler = any(frame.f_code.co_name == "on_alarm" for frame, _ in traceback.walk_tb(error.__traceback__))
        advice = "catch it in on_alarm" if is_handler else "raise raftify_ffi.Refused instead"
        text = f"{source} raised {text_of(error)} (in {self.location}). If that is expected, {advice}"
        if self.line and self.is_in_application:
            text += ", or add `# raftify: ignore[exception]` to that line"
        return escape(text)


def unexpected_place(error: BaseException) -> ExceptionPlace | None:
    """Returns None if the exception is a deliberate reply of the store or of the library."""
    if isinstance(error, Refused):
        return None

    place = _place_of(error)
    is_library_reply = isinstance(error, RaftError) and (error.retryable or not place.is_in_application)
    return None if is_library_reply else place


def _place_of(error: BaseException) -> ExceptionPlace:
    """Returns the innermost line of the application, so that its calls of one library function count separately."""
    kind = type(error).__qualname__
    if method := blamed_name(error):
        return ExceptionPlace(kind, method, 0, True)

    innermost = own_line = ("", 0)
    store_package = ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        file = frame.f_code.co_filename
        innermost = file, line
        if file.startswith(CODE_PREFIX):
            continue

        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if not store_package and _is_application(package, file, package):
            store_package = package  # it is the application's even if it is installed
        if _is_application(package, file, store_package):
            own_line = innermost

    file, line = own_line if store_package else innermost
    return ExceptionPlace(kind, file, line, bool(store_package))


@functools.lru_cache(maxsize=256)
def _is_application(package: str, file: str, store_package: str) -> bool:
    return is_application(package, file, (store_package,))
