"""The holder's side of a lease: when to renew it, and when to treat it as lost. Locks and jobs share it.

The holder counts the TTL from the moment it *sent* the last confirmed renewal. The cluster counts from when that
renewal arrived. So the holder always gives up before the cluster grants the lease to another client.

Both renewals and expiry run on a timer, and neither waits for a call in flight. A slow or hanging call therefore
delays neither the next renewal nor the notice that the lease is lost.
"""

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

#: Shorter TTLs are rounded up to this, because they would expire before a renewal could arrive.
MIN_TTL_S: Final = 0.1
#: The renewal interval, and the deadline of one renewal, as fractions of the TTL.
_RENEWAL_FRACTION: Final = 1 / 5
DEADLINE_FRACTION: Final = 1 / 2
#: The fraction of the TTL that the holder relies on. The rest allows for clock drift and late timers.
_TRUSTED_FRACTION: Final = 0.99
#: How often a lease is refreshed because it was granted with less than half of its TTL left.
MAX_LATE_GRANTS: Final = 3

_CLOCK_ID: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def clock() -> float:
    """Returns the time of a monotonic clock. Where possible, it keeps running while the machine is suspended."""
    return time.clock_gettime(_CLOCK_ID)


class Renewal:
    """The state of one lease. `send` starts a renewal, and reports back with `confirm` or `lapse`."""

    __slots__ = (
        "_expires",
        "_has_expired",
        "_interval",
        "_send",
        "_stall",
        "_timer",
        "_wakes_at",
        "_was_lost",
        "attempted",
        "confirmed_natively",
        "on_lapsed",
        "on_lost",
        "ttl",
    )

    def __init__(self, ttl: float, send: Callable[[], object]) -> None:
        self.ttl = ttl
        self._send = send
        self._interval = ttl * _RENEWAL_FRACTION
        #: When the last renewal was sent, whether or not it was confirmed.
        self.attempted = -math.inf
        self._expires = -math.inf
        self._has_expired = self._was_lost = False
        #: The functions that are called once when the lease may be lost, each under a key of its owner.
        self.on_lost: dict[object, Callable[[], object]] = {}
        #: Called when the cluster reports that the lease is gone.
        self.on_lapsed: Callable[[], object] | None = None
        #: Returns when the last confirmed renewal of the native client was sent, if that renews the lease too.
        self.confirmed_natively: Callable[[], float] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._wakes_at = math.inf
        #: The longest delay of the timer since the last confirmed renewal.
        self._stall = 0.0

    @property
    def left(self) -> float:
        """The seconds for which the lease is certain to be held. Negative if it is overdue."""
        if self.confirmed_natively is not None and (sent := self.confirmed_natively()) > -math.inf:
            self._expires = max(self._expires, sent + self.ttl * _TRUSTED_FRACTION)
        return -math.inf if self._has_expired else self._expires - clock()

    @property
    def lost(self) -> bool:
        """Whether another client may hold the lease. Once this has returned True it stays True, because the caller
        may have skipped work."""
        self._was_lost = self._was_lost or self.left <= 0
        return self._was_lost

    @property
    def has_expired(self) -> bool:
        """Whether the cluster has reported that the lease is gone."""
        return self._has_expired

    @property
    def was_lost(self) -> bool:
        """Whether the holder has been told that the lease is lost."""
        return self._was_lost

    @property
    def deadline(self) -> float:
        """The seconds that a renewal may take. A longer TTL only counts once it is confirmed."""
        return self._interval / _RENEWAL_FRACTION * DEADLINE_FRACTION

    def is_usable(self, refreshes: int) -> bool:
        """Returns whether enough of the TTL is left to start work: half of it, or any after repeated refreshes."""
        return self.left > (self.ttl / 2 if refreshes < MAX_LATE_GRANTS else 0)

    def is_nearly_due(self, now: float) -> bool:
        """Returns whether it is worth adding this lease to a renewal that is sent anyway."""
        return not self._has_expired and now >= self.attempted + self._interval / 2

    def confirm(self, sent: float, certain_ttl: float = math.inf) -> None:
        """Records that the cluster has accepted a renewal which was sent at that time."""
        ttl = min(certain_ttl, self.ttl)
        self._expires = max(self._expires, sent + ttl * _TRUSTED_FRACTION)
        self.attempted = max(self.attempted, sent)
        self._interval, self._stall = ttl * _RENEWAL_FRACTION, 0.0

    def regain(self) -> None:
        """Clears `lost` after the holder itself has renewed the lease."""
        self._was_lost = False

    def expire(self) -> None:
        """Records that the cluster no longer has the lease."""
        self._has_expired = True
        if self.stop():
            self._report_loss()
            if self.on_lapsed is not None:
                self.on_lapsed()

    def change_ttl(self, ttl: float) -> None:
        """Switches to another TTL. Until that is confirmed, the cluster may have either, so the shorter one counts."""
        self.ttl = ttl
        self._interval = min(self._interval, ttl * _RENEWAL_FRACTION)
        self._expires = min(self._expires, clock() + ttl * _TRUSTED_FRACTION)
        if self.stop():
            self.start()

    def start(self) -> None:
        """Renews the lease until `stop`. Call it again after adding to `on_lost`."""
        wakes_at = self.attempted + self._interval
        if self.on_lost:
            wakes_at = min(wakes_at, -math.inf if self._has_expired else self._expires)
        if wakes_at < self._wakes_at:
            self.stop()
            now = clock()
            self._wakes_at = max(wakes_at, now)
            self._timer = asyncio.get_running_loop().call_later(self._wakes_at - now, self._wake)

    def stop(self) -> bool:
        """Stops renewing the lease, and returns whether it was being renewed."""
        timer, self._timer = self._timer, None
        if timer is None:
            return False
        timer.cancel()
        self._stall, self._wakes_at = max(self._stall, clock() - self._wakes_at), math.inf
        return True

    def give_up(self) -> None:
        """Sends no more renewals, because the client or node is closed. The loss is still reported in time."""
        self.attempted = math.inf

    def _wake(self) -> None:
        self.stop()
        if self.on_lost and self.lost:
            self._report_loss()
        if self._has_expired:
            return
        if (now := clock()) >= self.attempted + self._interval:
            self._send()
            self.attempted = now
        self.start()

    def _report_loss(self) -> None:
        callbacks, self.on_lost = self.on_lost, {}
        self._was_lost = self._was_lost or bool(callbacks)
        for callback in callbacks.values():
            callback()

    def stall_hint(self) -> str:
        """Returns advice for an error message if a blocked event loop was the likely reason for the loss."""
        if self._stall < self.ttl / 3:
            return ""
        return (
            f"; this process's event loop was blocked for {self._stall:.1f} s, so move blocking code to "
            "asyncio.to_thread(…)"
        )
