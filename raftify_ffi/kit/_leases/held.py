"""`Held`, and the bookkeeping that lets any thread or task release a lease."""

from __future__ import annotations

import os
from contextlib import suppress

from ..._errors import InvalidArgument
from .._common.errors import LeaseLost
from .keeper import Claimed


class Held:
    """A lock or other lease that is held. `acquire` returns it, and so does `with shared.lock("report") as held:`."""

    __slots__ = ("_acquisitions", "_caller", "_claimed", "_pid")

    def __init__(self, claimed: Claimed) -> None:
        self._claimed = claimed
        self._pid = os.getpid()
        #: If `acquire` has returned this object: the list that has it until it is released, and the task or thread.
        self._acquisitions: list[Held] = []
        self._caller: object = None

    @property
    def token(self) -> int:
        """The fencing token. Later holders get a higher one."""
        return self._claimed.token

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lease by now.

        Nothing cancels the code that holds it, so check this before each step that must not run twice.
        """
        return self._pid != os.getpid() or self._claimed.lost

    def _check_process(self) -> None:
        if self._pid != os.getpid():
            name = self._claimed.terms.name
            text = f"{name} was acquired before this process was forked, so only the parent process holds it"
            raise LeaseLost(text, lease=name)


class Acquisitions:
    """The leases that one handle has acquired with `acquire`, and that have not been released. It is thread-safe."""

    def __init__(self) -> None:
        self._held: list[Held] = []

    def add(self, claimed: Claimed, caller: object) -> Held:
        held = Held(claimed)
        held._acquisitions, held._caller = self._held, caller
        self._held.append(held)
        return held

    def take(self, name: str, held: Held | None, caller: object) -> Claimed:
        """Removes and returns the claim to release: that of `held`, or else the caller's own, or else the oldest."""
        if held is None:
            candidates = sorted(self._held, key=lambda one: (one._pid != os.getpid(), one._caller is not caller))
        elif isinstance(held, Held) and held._claimed.terms.name == name:
            candidates = [held]
        else:
            raise InvalidArgument(f"release(): expected the result of acquire() for {name}, or no argument")
        for one in candidates:
            with suppress(ValueError):  # it has been released, possibly just now by another thread
                one._acquisitions.remove(one)
                one._check_process()
                return one._claimed
        raise InvalidArgument(
            f"release(): {name} is not held; call it once for each acquire(), on the same object or with its result"
        )
