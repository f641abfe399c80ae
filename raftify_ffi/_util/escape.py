"""Escapes control characters in text that is written to a terminal or a log.

Names, values and error messages come from users and other nodes. Unescaped, they could clear the screen, set the
window title or forge a log line.
"""

import re
import traceback
from typing import Final

#: C0 and C1 controls, Unicode line separators, bidirectional overrides and isolates, and lone surrogates.
_UNSAFE_CHARACTERS: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")


def escape(text: str, *, keep: str = "") -> str:
    """Returns the text with control characters written as in a Python string, except for those in `keep`."""
    return _UNSAFE_CHARACTERS.sub(lambda found: found[0] if found[0] in keep else ascii(found[0])[1:-1], text)


def escape_json(document: str) -> str:
    """Returns an equivalent JSON document in which the control characters that JSON allows are escaped too."""
    return _UNSAFE_CHARACTERS.sub(lambda found: found[0] if found[0] == "\n" else f"\\u{ord(found[0]):04x}", document)


def escape_traceback(error: BaseException) -> str:
    """Returns the traceback of an error. Each exception in it takes one line, together with its notes."""
    report = traceback.TracebackException.from_exception(error, compact=True)
    pending = [report]
    while pending:
        one = pending.pop()
        _escape_own_text(one)
        pending += [cause for cause in (one.__cause__, one.__context__) if cause is not None]
        pending += one.exceptions or ()

    return escape("".join(report.format()).removesuffix("\n"), keep="\n\t")


def _escape_own_text(report: traceback.TracebackException) -> None:
    """Escapes before formatting, because afterwards a line break in a message looks like one of the layout."""
    line = escape("".join(report.format_exception_only()).strip())
    vars(report)["format_exception_only"] = lambda **options: iter([f"{line}\n"])
    for frame in report.stack:
        frame.filename, frame.name = escape(frame.filename), escape(frame.name)
