"""The exit codes, and the functions that turn a failure into one line on stderr and one of the
codes. The help of `raftify_cli` lists the codes with their texts from here."""

import enum
from collections.abc import Iterator
from contextlib import contextmanager

from .. import _errors


class ExitCode(enum.IntEnum):
    """The exit codes of `raftify_cli`. Scripts may rely on them, because the numbers never change."""

    #: The text that the help shows.
    text: str

    def __new__(cls, value: int, text: str) -> ExitCode:
        code = int.__new__(cls, value)
        code._value_ = value
        code.text = text
        return code

    OK = 0, "done"
    FAILURE = 1, "a failure without a more specific code"
    USAGE = 2, "invalid command line or argument"
    NO_CONNECTION = 3, "no node answers at the address"
    #: For instance: not the leader, overloaded, a change of members that is not allowed.
    REJECTED = 4, "the cluster rejected the call"
    UNHEALTHY = 5, "the cluster has no leader, or members are missing"
    CORRUPT = 6, "data on disk is damaged"
    TIMEOUT = 7, "timed out or lost the leader; the call may have taken effect"
    INTERRUPTED = 130, "interrupted by Ctrl-C"


class CliError(Exception):
    """A failure with its exit code. The text says what has failed, why, and what to do next."""

    def __init__(self, message: str, code: ExitCode = ExitCode.FAILURE) -> None:
        super().__init__(message)
        self.message = message
        self.code = code


class InvalidUsage(CliError):
    """A mistake in the command line, or in something that it names."""

    def __init__(self, message: str) -> None:
        super().__init__(message, ExitCode.USAGE)


class InvalidAddress(InvalidUsage):
    """Raised when `text` is neither a `host:port` address nor a valid URL."""

    def __init__(self, message: str, text: str) -> None:
        super().__init__(message)
        self.text = text


@contextmanager
def failing_at_broken_pipe() -> Iterator[None]:
    """For a step that writes data. Elsewhere a broken pipe means that the reader has enough, and the exit code is 0."""
    try:
        yield
    except BrokenPipeError as error:
        raise CliError("a broken pipe has ended the command early; check what it has written, and repeat it") from error


#: The exit codes of the library's errors, the most specific class first.
_EXIT_CODE_BY_ERROR: tuple[tuple[type[Exception], ExitCode], ...] = (
    (_errors.NoLeader, ExitCode.UNHEALTHY),
    (_errors.RaftTimeout, ExitCode.TIMEOUT),
    (_errors.LeadershipLost, ExitCode.TIMEOUT),
    (_errors.ConnectionFailed, ExitCode.NO_CONNECTION),
    (_errors.CorruptData, ExitCode.CORRUPT),
    (_errors.InvalidConfig, ExitCode.USAGE),
    (_errors.InvalidArgument, ExitCode.USAGE),
    (_errors.NotLeader, ExitCode.REJECTED),
    (_errors.Overloaded, ExitCode.REJECTED),
    (_errors.ProposalTooLarge, ExitCode.REJECTED),
    (_errors.ApplyError, ExitCode.REJECTED),
    (_errors.SnapshotFailed, ExitCode.REJECTED),
    (_errors.MembershipError, ExitCode.REJECTED),
    (_errors.PermissionDenied, ExitCode.REJECTED),
)


def code_of(error: BaseException) -> ExitCode:
    """Returns the exit code for an error of the library."""
    return next((code for kind, code in _EXIT_CODE_BY_ERROR if isinstance(error, kind)), ExitCode.FAILURE)


def one_line(error: BaseException) -> str:
    """Returns the text of the error on one line, or the name of its class if it has no text."""
    text = " ".join(str(error).split())
    return text or type(error).__name__


def outcome_hint(error: BaseException) -> str:
    """Returns a hint whether the command was done, if the text of the error does not say so."""
    if not hasattr(error, "committed") or code_of(error) is not ExitCode.TIMEOUT:
        return ""
    committed: object = error.committed
    if committed is None:
        return " (outcome unknown: it may still take effect; check before you retry)"
    # If the command is committed, the text of the error says so.
    return "" if committed else " (not applied: safe to retry)"
