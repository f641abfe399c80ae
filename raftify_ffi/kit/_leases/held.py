"""`Held`, and the bookkeeping that lets any thread or task release a lease."""

import os
from contextlib import suppress

from ..._errors import InvalidArgument
from .._common.errors import LeaseLost
from .keeper import Claimed


class Acquisition:
    """A granted claim, and the process and the task or thread that acquired it."""

    __slots__ = ("_pid", "caller", "claimed", "unreleased")

    def __init__(self, claimed: Claimed) -> None:
        self.claimed = claimed
        #: If it comes from `acquire`: the list that has it until it is released, and the task or thread.
        self.unreleased: list[Acquisition] = []
        self.caller: object = None
        self._pid = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked from the one that holds the lease."""
        return self._pid != os.getpid()

    def check_process(self) -> None:
        if self.is_inherited:
            name = self.claimed.terms.name
            text = f"{name} was acquired before this process was forked, so only the parent process holds it"
            raise LeaseLost(text, lease=name)


class Held:
    """A lock or other lease that is held. `acquire` returns it, and so does `with shared.lock("report") as held:`."""

    __slots__ = ("_acquisition",)

    def __init__(self, claimed: Claimed) -> None:
        self._acquisition = Acquisition(claimed)

    @property
    def token(self) -> int:
        """The fencing token. Later holders get a higher one."""
        return self._acquisition.claimed.token

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lease by now.

        Nothing cancels the code that holds it, so check this before each step that must not run twice.
        """
        return self._acquisition.is_inherited or self._acquisition.claimed.lost


def acquisition_of(held: Held) -> Acquisition:
    return held._acquisition


class Acquisitions:
    """The leases that one handle has acquired with `acquire`, and that have not been released. It is thread-safe."""

    def __init__(self) -> None:
        self._unreleased: list[Acquisition] = []

    def add(self, claimed: Claimed, caller: object) -> Held:
        acquisition = acquisition_of(held := Held(claimed))
        acquisition.unreleased, acquisition.caller = self._unreleased, caller
        self._unreleased.append(acquisition)
        return held

    def take(self, name: str, held: Held | None, caller: object) -> Claimed:
        """Removes and returns the claim to release: that of `held`, or else the caller's own, or else the oldest."""
        if held is None:
            candidates = sorted(self._unreleased, key=lambda one: (one.is_inherited, one.caller is not caller))
        elif isinstance(held, Held) and (given := acquisition_of(held)).claimed.terms.name == name:
            candidates = [given]
        else:
            raise InvalidArgument(f"release(): expected the result of acquire() for {name}, or no argument")
        for one in candidates:
            with suppress(ValueError):  # it has been released, possibly just now by another thread
                one.unreleased.remove(one)
                one.check_process()
                return one.claimed
        raise InvalidArgument(
            f"release(): {name} is not held; call it once for each acquire(), on the same object or with its result"
        )
