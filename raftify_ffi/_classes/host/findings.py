"""Collects the warnings about one class, and reports each of them once."""

import enum
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from ..._util.escape import escape

#: Later findings are dropped, because these are enough to act on.
_MAX_FINDINGS: Final = 100
_MAX_FINDINGS_IN_NOTICE: Final = 5
_MAX_PROBLEM_CHARS_IN_NOTICE: Final = 500


class Check(enum.Enum):
    """The value is the name in `# raftify: ignore[…]`."""

    CALL = "call"
    HANDLER = "handler"
    REPLAY = "replay"
    SHARED = "shared"
    ROW = "row"


class Finding(NamedTuple):
    check: Check
    #: What identifies the mistake within its check: a line or some fields.
    subject: str
    #: One sentence without a full stop, and with no data from the state.
    problem: str
    advice: str
    #: Where the comment that silences it belongs.
    comment_place: str

    @property
    def text(self) -> str:
        silencing = f"To silence this warning, add `# raftify: ignore[{self.check.value}]` to {self.comment_place}"
        return escape(f"{self.problem}. {self.advice}. {silencing}")


class Findings:
    def __init__(self, report: Callable[[Finding], None]) -> None:
        self._report = report
        self._found: dict[tuple[Check, str], Finding] = {}

    def add(self, findings: Iterable[Finding]) -> None:
        for finding in findings:
            key = finding.check, finding.subject
            if key not in self._found and len(self._found) < _MAX_FINDINGS:
                self._found[key] = finding
                with suppress(Exception):  # it must not become the outcome of a command
                    self._report(finding)

    def texts(self) -> list[str]:
        return [finding.text for finding in self._found.values()]

    def notice(self) -> str:
        """Returns the short form for a node's status."""
        problems = [escape(one.problem)[:_MAX_PROBLEM_CHARS_IN_NOTICE] for one in self._found.values()]
        sentences = problems[:_MAX_FINDINGS_IN_NOTICE]
        if omitted := len(problems) - len(sentences):
            sentences.append(f"The node has found {omitted} more")
        return f"warning: {'. '.join(sentences)}. The node's log says what to write instead"
