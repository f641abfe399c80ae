"""Lazy calls that start when awaited, such as `raft.read(…)` and `raft.members.add(…)`.

They are accepted wherever a coroutine is, for example by `create_task`.
"""

import abc
from collections.abc import Coroutine, Generator
from typing import Any


class Call[T](Coroutine[Any, Any, T]):
    """A call that has not started yet. Each `await` makes the call again; a task runs it once."""

    __slots__ = ("_steps",)
    #: The generator that a task drives. Created on the first step.
    _steps: Generator[Any, Any, T]

    @abc.abstractmethod
    def __await__(self) -> Generator[Any, Any, T]: ...

    def _begun(self) -> Generator[Any, Any, T]:
        if not hasattr(self, "_steps"):
            self._steps = self.__await__()
        return self._steps

    def send(self, value: Any) -> Any:
        return self._begun().send(value)

    def throw(self, *raised: Any) -> Any:
        return self._begun().throw(*raised)

    def close(self) -> None:
        self._begun().close()
