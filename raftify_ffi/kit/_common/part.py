"""A part of the cluster's state, from a member or from a client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any, Generic, TypeVar

from ..._ffi.timeouts import DEFAULT, Timeout
from ..._model.watch import Watch
from ..._replicated.calls import ClientAt, NodeAt

T = TypeVar("T")

#: A part of the state, with `call`, `within` and `watch`.
Place = NodeAt | ClientAt


def bounded(place: Place, limit: Timeout) -> Place:
    """Returns the same part. Its calls have this deadline, unless they name another one."""
    if limit is DEFAULT:
        return place
    if isinstance(place, ClientAt):
        call = place._call
        return ClientAt(
            lambda method, args, kwargs, timeout: call(method, args, kwargs, limit if timeout is DEFAULT else timeout),
            place._watch,
        )
    within = place._within
    return NodeAt(lambda timeout, session: within(limit if timeout is DEFAULT else timeout, session), place._watch)


class Values(AsyncIterator[T], Generic[T]):
    """The answers of a `Watch` as the values that users have given. An exception does not end it."""

    def __init__(self, watch: Watch[Any], read: Callable[[Any], T]) -> None:
        self._watch = watch
        self._read = read

    async def __anext__(self) -> T:
        return self._read(await anext(self._watch))
