"""Runs functions as commands on the releases of one datastore, which take turns at leading."""

from collections.abc import Callable
from typing import Any

from raftify_ffi import Datastore, Timed, command
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._model.store import placed
from raftify_ffi._new_machine import new_machine
from support.replicated.datastores import TERM, Pair

#: The bodies of the next commands. A leader may run any code, so they need not be in the call.
_BODIES: list[Callable[[Any], object]] = []


def release(
    fields: dict[str, Any], defaults: dict[str, Any] | None = None, on_alarm: Any = None, **keywords: Any
) -> type[Any]:
    """Returns a class `Desk` with these fields."""

    def run(self: Any, number: int) -> None:
        _BODIES[number](self)

    run.__annotations__ = {"number": int, "return": None}
    members = {"__annotations__": fields, **(defaults or {}), "run": command(run)}
    if on_alarm is None:
        return type("Desk", (Datastore,), members, **keywords)
    return type("Desk", (Datastore, Timed), {**members, "on_alarm": on_alarm}, **keywords)


class Deployment(Pair):
    """The follower keeps the release that it has, unless it is told otherwise."""

    def lead(self, desk: type[Any]) -> None:
        """Starts a node with this release, which replays the log and becomes the leader."""
        self.leader = self._started(desk)

    def follow(self, desk: type[Any]) -> None:
        self.follower = self._started(desk)

    def _started(self, desk: type[Any]) -> Any:
        machine: Any = new_machine(desk())
        machine.begin_start()
        for index, entry in enumerate(self.log, start=1):
            machine.apply(entry, placed(1, False, NEWEST_FORMAT)(index, TERM, 100.0 + index))
        machine.finish_start()
        return machine

    def run(self, body: Callable[[Any], object]) -> None:
        """Runs a function of the leader's object as one command."""
        _BODIES[:] = [body]
        self.call(type(self.leader.state).run, 0)

    def use_bodies(self, bodies: list[Callable[[Any], object]]) -> None:
        """Sets what the calls of `run` do, by their number."""
        _BODIES[:] = bodies

    def run_batch(self, *bodies: Callable[[Any], object]) -> list[Any]:
        """Returns the verdicts."""
        _BODIES[:] = bodies
        return self.commit(*(self.encode(type(self.leader.state).run, number) for number in range(len(bodies))))
