"""Lets an operator end another client's transaction."""

import os

from ..._calls.caller import Caller
from ..format import (
    BATCH_BYTES,
    ID_BYTES,
    Action,
    RequestHeader,
    Termination,
    write_request,
)
from .attempts import this_process


async def terminate(caller: Caller, name: str, timeout: float) -> str:
    """Rolls back the transaction with this name, and returns the description of its client. It is safe to repeat.

    Raises:
        Refused: That transaction does not hold the write lock.
    """
    header = RequestHeader(BATCH_BYTES, termination=Termination(name, this_process()))
    request = write_request(os.urandom(ID_BYTES), 0, Action.ROLLBACK, header=header)
    reply = await caller.propose(request, timeout, in_session=False)
    return reply.decode()
