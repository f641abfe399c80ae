"""`AlarmAttempts`: which node is running the handler of which alarm, and which alarms have failed (S54, datastores)."""

from collections.abc import Iterator
from typing import Final

from ..._capacity.ledger import Account, text_size
from ..._classes.timed import Alarms
from .log_entries import AlarmFailure, Turn

#: The memory for an attempt or a failure, apart from its texts.
_RECORD_BYTES: Final = 120


class AlarmAttempts:
    """A part of the replicated state, which is empty before `ALARM_ATTEMPT_FORMAT`. Queries cannot read it."""

    def __init__(self) -> None:
        #: The attempts that have not ended. `set` and `cancel` leave them, because their node may be stuck.
        self.running: dict[str, Turn] = {}
        #: The last failure of each alarm that will be retried.
        self.failures: dict[str, AlarmFailure] = {}
        self.account = Account()

    def start(self, name: str, turn: Turn) -> None:
        self.end(name)
        self.running[name] = turn
        self.account.charge("", _RECORD_BYTES + text_size(name))

    def end(self, name: str) -> None:
        if self.running.pop(name, None) is not None:
            self.account.charge("", -_RECORD_BYTES - text_size(name))

    def add_failure(self, name: str, failure: AlarmFailure) -> None:
        self.forget_failure(name)
        self.failures[name] = failure
        self.account.charge("", _RECORD_BYTES + text_size(name, failure.text))

    def forget_failure(self, name: str) -> None:
        if (failure := self.failures.pop(name, None)) is not None:
            self.account.charge("", -_RECORD_BYTES - text_size(name, failure.text))

    def was_interrupted(self, name: str) -> bool:
        failure = self.failures.get(name)
        return failure is not None and failure.is_interruption

    def waiting(self, alarms: Alarms) -> Iterator[str]:
        """Yields the alarms that are due and have no attempt, earliest first."""
        return (name for name in alarms._due_names() if name not in self.running)
