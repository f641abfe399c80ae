"""`StateTracker`: the queries of a reader that builds on its earlier results (`_classes/definition/state_id.py`).

A plain watch needs none, because each of its results is complete.
"""

from copy import copy
from typing import Any

from ..._classes.definition.methods import Query
from ..._classes.definition.state_id import StateId, split_result, wrap_query
from ..._errors import Refused
from ..._ffi.timeouts import DEFAULT, Timeout
from ..._model.watch import Question, Watch
from .part import PartProxy


class StateTracker:
    """Runs one reader's queries, and records whether they all saw the same state. Check it after each result."""

    def __init__(self, part: PartProxy, limit: Timeout = DEFAULT) -> None:
        self._part, self._limit = part, limit
        #: Whether the results since `reset` came from different copies of the state, as they do after any failover.
        #: A reader that can start again unnoticed does so.
        self.was_replaced = False
        #: Whether a repair lies between them. A reader that promises every change must report that.
        self.was_repaired = False
        self._has_result = False
        self._instance: bytes | None = None
        self._repair_index: int | None = None

    def reset(self) -> None:
        self.was_replaced = self.was_repaired = False

    def copy_for(self, part: PartProxy) -> StateTracker:
        """Returns a tracker that continues from this one's results, through another client."""
        other = copy(self)
        other._part = part
        return other

    def watch[**P, T](self, method: Query[Any, P, T], /, *args: P.args, **kwargs: P.kwargs) -> Watch[T]:
        """Watches a query. The watch also yields an unchanged result if the state was replaced."""
        return self._part.caller.watch(_Tracked(self._part.question(method, *args, **kwargs), self))

    async def query[**P, T](self, method: Query[Any, P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        question = _Tracked(self._part.question(method, *args, **kwargs), self)
        return await self._part.caller.answer(question, self._limit)

    def record(self, state: StateId) -> None:
        self.was_replaced |= self._has_result and state.instance != self._instance
        self._has_result, self._instance = True, state.instance
        # A node may learn of a repair after the previous one did, so the index can fall.
        if self._repair_index is None or state.repair_index > self._repair_index:
            if self._repair_index is not None:
                self.was_replaced = self.was_repaired = True
            self._repair_index = state.repair_index


class _Tracked[T]:
    """A query whose result has a state id."""

    def __init__(self, question: Question[T], tracker: StateTracker) -> None:
        self._question, self._tracker = question, tracker

    def write(self) -> bytes:
        return wrap_query(self._question.write())

    def read(self, answer: bytes) -> T:
        state, result = split_result(answer)
        self._tracker.record(state)
        return self._question.read(result)

    def asks_again(self, error: Refused) -> bool:
        return self._question.asks_again(error)
