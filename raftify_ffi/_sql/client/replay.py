"""`Journal`: what a transaction has sent and received, so that it can be repeated after it has lost the write lock.

A replay is a new transaction that holds the write lock from its first statement to its commit. If every reply is the
same as before, the application cannot tell it from the first run, so the transaction stays strictly serializable.
"""

import hashlib
from functools import partial
from typing import Final

from msgspec import Raw, msgpack

from ..._errors import Refused, plain_copy
from ..errors import Rollback, failed_statement, may_replay, rollback_message, rollback_reason, sql_error, was_lost
from ..format import Action, Begin, Counters
from .attempts import Attempt

#: The most that a client keeps for one transaction. It is above the default `max_transaction_size`.
MAX_JOURNAL_BYTES: Final = 16 << 20
#: The memory of a step besides its command.
_STEP_BYTES: Final = 160
_ANSWERS: Final = msgpack.Decoder(list[list[Raw]])
#: The length of the header of a MessagePack array, by its first byte. That of a short array is one byte.
_ARRAY_HEADER_BYTES: Final = {0xDC: 3, 0xDD: 5}


def hash_batch(digest: hashlib._Hash, answers: bytes, *, is_last: bool = False) -> hashlib._Hash:
    """Hashes a command's rows, columns, row counts and row ids. Leaders may split the same rows into other batches."""
    for columns, rows, *counters in _ANSWERS.decode(answers):
        encoded = memoryview(rows)
        digest.update(encoded[_ARRAY_HEADER_BYTES.get(encoded[0], 1) :])
        if is_last:
            digest.update(b"".join(map(memoryview, (columns, *counters))))
    return digest


def digest_of_error(error: Refused) -> bytes:
    return b"error" + hashlib.sha256(ascii((error.code, str(error), failed_statement(error))).encode()).digest()


def not_replayed(loss: Refused, reason: str) -> Refused:
    """Returns the error for a transaction that `loss` has rolled back, and that cannot continue."""
    message = rollback_message(Rollback.LEADER_CHANGED) if was_lost(loss) else str(loss)
    cause = message.partition(";")[0]
    advice = f"run it again from the start (it could not be replayed, because {reason})"
    return sql_error(f"{cause}; {advice}", retryable=True)


class Journal:
    """The commands of a transaction, each with a digest of its rows, row counts and row ids, or of its error."""

    def __init__(self, options: Begin) -> None:
        self._options = options
        self._steps: list[tuple[bytes, bytes]] = []
        self._size = 0
        #: Why the transaction cannot be replayed, or an empty string.
        self._obstacle = ""
        #: The counters after the latest command, and `total_changes` after each. A leader that replicates statements
        #: reports none.
        self.counters: Counters | None = None
        self._totals: list[int | None] = []
        #: Whether the application has read `total_changes`. Only then must triggers change as many rows in a replay.
        self.is_total_read = False

    def add(self, command: bytes, digest: bytes) -> None:
        """Records a command with the digest of its result or its error."""
        self._size += len(command) + _STEP_BYTES
        if self._size > MAX_JOURNAL_BYTES:
            self.discard(f"its statements and parameters exceed {MAX_JOURNAL_BYTES >> 20} MiB")
        if not self._obstacle:
            self._steps.append((command, digest))
            self._totals.append(self.counters and self.counters.total_changes)

    def discard(self, reason: str) -> None:
        self._steps, self._obstacle = [], self._obstacle or reason

    async def replay(self, attempt: Attempt, loss: Refused) -> bool:
        """Brings a new attempt to where the transaction was before `loss`. Returns False if that attempt is lost too.
        It has no deadline: rolling the attempt back interrupts it.

        Raises:
            RaftError: The transaction cannot continue. The caller must roll the attempt back.
        """
        if self._obstacle:
            raise not_replayed(loss, self._obstacle)
        steps = self._steps
        try:
            # Reads before the first write have no steps. The leader checks that the data has not changed since.
            await attempt.begin(self._options, None)
        except Refused as error:
            raise not_replayed(loss, str(error).partition(";")[0]) from error
        totals = []
        for number, (command, digest) in enumerate(steps, start=1):
            result, cause = hashlib.sha256(), None
            try:
                last = await attempt.send(Action.RUN, command, None, partial(hash_batch, result))
                outcome = hash_batch(result, last, is_last=True).digest()
            except Refused as error:
                if may_replay(error):
                    return False
                if rollback_reason(error) is not None:  # an operator has ended it
                    raise
                outcome = digest_of_error(error)
                cause = plain_copy(error)  # without the traceback, which holds this frame
            if outcome != digest or not attempt.is_open:
                raise not_replayed(loss, f"call {number} of {len(steps)} had a different result") from cause
            totals.append(attempt.counters and attempt.counters.total_changes)
        if self.is_total_read and any(None not in pair and pair[0] != pair[1] for pair in zip(totals, self._totals)):
            raise not_replayed(loss, "total_changes was different")
        self.counters, self._totals = attempt.counters, totals
        return True
