"""The transaction that holds the write lock."""

import math
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from ..._model.prepare import Reply, Verdict
from ..format import NO_RESULTS, TOKEN_BYTES, Begin
from .transfers import Transfer

DONE: Final = Reply(NO_RESULTS)


@dataclass
class OpenTransaction:
    """The interactive transaction that holds the write lock."""

    id: bytes
    options: Begin
    #: When another writer may take the lock: unless it runs a statement or reads a large result, and unless its client
    #: sends anything. Both are infinite until the batch with its latest request ends.
    idle_deadline: float = math.inf
    heartbeat_deadline: float = math.inf
    #: Whether it has waited for the lock, and its client has sent nothing since.
    owes_sign_of_life: bool = False
    #: The number of its last request, and the verdict for a retry of it.
    number: int = 1
    verdict: Verdict = DONE
    #: The highest number that has arrived, even if that request has no verdict yet.
    received_number: int = 1
    #: Distinguishes it from a transaction that another copy of its `BEGIN` has opened.
    token: bytes = field(default_factory=lambda: os.urandom(TOKEN_BYTES))
    #: When it got the lock, and when the batch with its latest request ended.
    began: float = 0.0
    answered_at: float = 0.0
    #: When the batch with its latest statement ended. It is infinite until then.
    result_sent_at: float = math.inf
    #: When another writer first waited for it, and how much later one last did. Each waiter gives up at its own deadline.
    blocks_since: float = math.inf
    blocked_seconds: float = 0.0
    #: Whether the node has logged that it blocks other writers.
    is_reported: bool = False
    #: The SQL of its latest command, and the transfer of that command's result.
    latest_sql: Sequence[Sequence[str]] = ()
    transfer: Transfer | None = None
    #: The state quota when it began.
    quota: int | None = None
    #: Whether it has run a statement that does not free space.
    has_added: bool = False
