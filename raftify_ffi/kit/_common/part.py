"""Helpers for calling a part of the cluster's state, from a node or a client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any, Generic, TypeVar

from ..._ffi.timeouts import DEFAULT, Timeout
from ..._replicated.calls import ClientAt, NodeAt

T = TypeVar("T")

#: A part of the state, with `call`, `within` and `watch`.
Place = NodeAt | ClientAt


def bounded(place: Place, limit: Timeout) -> Place:
    """Returns the same part, with `limit` as the default deadline of its calls."""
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
    """Decodes the results of a `Watch` into user values. Iteration can continue after an exception."""

    def __init__(self, watch: AsyncIterator[Any], read: Callable[[Any], T]) -> None:
        self._watch = watch
        self._read = read

    async def __anext__(self) -> T:
        return self._read(await anext(self._watch))
