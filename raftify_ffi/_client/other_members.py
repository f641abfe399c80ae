"""`OtherMembers`: answers a client's query if the release on its own node cannot."""

import time
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from .._errors import OTHER_RELEASE, UNKNOWN_VALUE, ApplyError, RaftError, Refused
from .._ffi.event_queue import Answer
from .._ffi.timeouts import Timeout, remaining
from .._model.status import Status

#: A member that takes longer to report its status is skipped. During a deployment, one is usually down.
_PROBE_TIMEOUT_S: Final = 1.0


class Member(Protocol):
    """What this uses of a `ClientCaller`."""

    def known_addrs(self) -> tuple[str, ...]: ...

    def ask_in_format(self, query: bytes, known: Answer | None, timeout: Timeout) -> Awaitable[Answer]: ...

    async def status(self, timeout: Timeout) -> Status: ...

    async def cluster_status(self, timeout: Timeout) -> Status: ...

    async def close(self) -> None: ...


def needs_other_release(error: RaftError) -> bool:
    return isinstance(error, Refused) and error.code in (OTHER_RELEASE, UNKNOWN_VALUE)


class OtherMembers:
    """It has a connection to each member that it has asked."""

    def __init__(self, connect: Callable[[str], Member]) -> None:
        self._connect = connect
        #: By address. The one that has answered last comes last.
        self._callers: dict[str, Member] = {}

    async def ask(self, own: Member, query: bytes, known: Answer | None, limit: float | None) -> Answer | None:
        """Returns None if no member answers in time. Raises what the query itself raises."""
        begun, addrs = time.monotonic(), own.known_addrs()
        for removed in [self._callers.pop(addr) for addr in self._callers.keys() - addrs]:
            await removed.close()

        for addr in dict.fromkeys([*reversed(self._callers), *addrs]) if len(addrs) > 1 else ():
            try:
                caller = self._callers.get(addr) or await self._member_at(own, addr, remaining(limit, begun))
                if caller is None:
                    continue
                answer = await caller.ask_in_format(query, known, remaining(limit, begun))
            except RaftError as error:
                if isinstance(error, ApplyError) and not needs_other_release(error):
                    raise
                continue
            self._callers[addr] = self._callers.pop(addr, caller)
            return answer
        return None

    async def _member_at(self, own: Member, addr: str, limit: float | None) -> Member | None:
        """An address may lead to another cluster by now."""
        caller, timeout = self._connect(addr), min(_PROBE_TIMEOUT_S, _PROBE_TIMEOUT_S if limit is None else limit)
        try:
            if (await caller.status(timeout)).cluster == (await own.cluster_status(timeout)).cluster:
                self._callers.setdefault(addr, caller)
        finally:
            if self._callers.get(addr) is not caller:
                await caller.close()
        return self._callers.get(addr)

    async def close(self) -> None:
        while self._callers:
            await self._callers.popitem()[1].close()
