"""`states_equal()`: whether the nodes of a test cluster have the same state."""

from collections.abc import Awaitable, Callable, Generator, Sequence
from typing import Any

from .._errors import InvalidArgument
from .._node.raft import Raft
from ._states import first_difference, state_at_once, stored_state


class Equality:
    """The result of a comparison, which is true if the states are equal. Its repr, which pytest shows, describes the
    first difference."""

    def __init__(self, difference: str) -> None:
        self.difference = difference

    def __bool__(self) -> bool:
        return not self.difference

    def __repr__(self) -> str:
        return self.difference or "all states are equal"


class Comparison:
    """The return value of `states_equal()`.

    `assert await cluster.states_equal()` waits until every node has applied all committed commands. Without `await` it
    compares immediately, and raises if the states differ while a node is lagging.
    """

    def __init__(self, nodes: Callable[[], Sequence[Raft[Any]]], waiting: Callable[[], Awaitable[str]]) -> None:
        self._nodes = nodes
        self._waiting = waiting
        #: The result of the last comparison.
        self._seen: Equality | None = None

    def __await__(self) -> Generator[Any, None, Equality]:
        return self._wait().__await__()

    async def _wait(self) -> Equality:
        self._seen = Equality(await self._waiting())
        return self._seen

    def __bool__(self) -> bool:
        nodes = self._nodes()
        states = {}
        for node in nodes:
            state = stored_state(node._driver.store) or state_at_once(node.store)
            if state is None:
                raise InvalidArgument(
                    f"{type(node.store).__name__}.snapshot must be awaited; use: assert await cluster.states_equal()"
                )
            states[node.node_id] = state
        self._seen = Equality(first_difference(states))
        applied = {node.node_id: node.status.applied_index for node in nodes}
        if not self._seen and len(set(applied.values())) > 1:
            last = min(applied, key=lambda node_id: applied[node_id])
            raise InvalidArgument(
                f"node {last} has not caught up with the other nodes; to wait for it, use: assert await "
                "cluster.states_equal()"
            )
        return bool(self._seen)

    def __repr__(self) -> str:
        return repr(self._seen) if self._seen is not None else "<states_equal(), not evaluated yet>"
