"""`RaftConfig`: the options of raft itself, such as the timing of elections."""

from __future__ import annotations

import enum
import math
from dataclasses import dataclass
from typing import Any, Final

from .native_config import NativeConfig, checked, invalid


class ReadOnlyOption(enum.IntEnum):
    """How reads are made linearizable. Only `SAFE` is offered: a lease without a clock bound returns stale data."""

    SAFE = 0
    LEASE_BASED = 1

    Safe = SAFE
    LeaseBased = LEASE_BASED


#: The options that are passed to the library unchanged, with the kind of value that each takes. If
#: one is None, the library's default applies.
_OPTIONS: Final = {
    "election_tick": "count",
    "heartbeat_tick": "count",
    "max_size_per_msg": "count",
    "max_inflight_msgs": "count",
    "check_quorum": "flag",
    "pre_vote": "flag",
    "min_election_tick": "count",
    "max_election_tick": "count",
    "priority": "integer",
    "max_uncommitted_size": "count",
    "max_committed_size_per_ready": "count",
}


@dataclass(frozen=True)
class RaftConfig:
    """The options of raft itself, for `Config(raft_config=…)`. None stands for the default.

    Times are in ticks of `Config.tick_interval`. `election_timeout` and `heartbeat_interval` take
    seconds instead.

    - `election_tick`, `heartbeat_tick`: the ticks without a leader before an election, and the
      ticks between two heartbeats.
    - `min_election_tick`, `max_election_tick`: the range from which each election timeout is drawn.
    - `check_quorum`: a leader that does not hear from a majority steps down.
    - `pre_vote`: a node asks whether it could win before it begins an election.
    - `priority`: among voters with equal logs, one with a higher priority is preferred as leader.
    - `max_size_per_msg`, `max_inflight_msgs`: the bytes of entries in one message, and the messages
      on their way to one peer.
    - `max_uncommitted_size`: the bytes that may be proposed and not yet committed. Past it
      proposals end with `Overloaded`.
    - `max_committed_size_per_ready`: the bytes that are handed to the store at a time.

    `id`, `applied`, `skip_bcast_commit`, `batch_append` and `omit_heartbeat_log` are options of
    earlier releases. They are accepted and have no effect, because the library decides what they
    tuned.
    """

    id: int | None = None
    #: The ticks without a leader before an election.
    election_tick: int | None = None
    #: The ticks between two heartbeats.
    heartbeat_tick: int | None = None
    applied: int | None = None
    #: The bytes of entries in one message.
    max_size_per_msg: int | None = None
    #: The messages with entries that are on their way to one peer.
    max_inflight_msgs: int | None = None
    check_quorum: bool | None = None
    pre_vote: bool | None = None
    #: The election timeout is drawn from this range of ticks. With 0 or None the range is from
    #: `election_tick` to twice that.
    min_election_tick: int | None = None
    max_election_tick: int | None = None
    read_only_option: ReadOnlyOption | None = ReadOnlyOption.SAFE
    skip_bcast_commit: bool = False
    batch_append: bool = False
    #: A node of higher priority is preferred as leader.
    priority: int | None = None
    #: The bytes that are proposed and not yet committed. Past it proposals end with `Overloaded`.
    max_uncommitted_size: int | None = None
    max_committed_size_per_ready: int | None = None
    omit_heartbeat_log: bool = True
    #: The time without a leader before an election in seconds, in place of `election_tick`.
    election_timeout: float | None = None
    #: The time between two heartbeats in seconds, in place of `heartbeat_tick`.
    heartbeat_interval: float | None = None

    def __post_init__(self) -> None:
        for name, kind in _OPTIONS.items():
            if getattr(self, name) is not None:
                checked(name, kind, getattr(self, name))
        for ticks, in_seconds in (("election_tick", "election_timeout"), ("heartbeat_tick", "heartbeat_interval")):
            value = getattr(self, in_seconds)
            if value is None:
                continue
            checked(in_seconds, "seconds", value)
            if getattr(self, ticks) is not None:
                raise invalid(
                    in_seconds, value, f"is given beside {ticks} ({getattr(self, ticks)}); give one of the two"
                )
        if self.read_only_option not in (ReadOnlyOption.SAFE, None):
            raise invalid("read_only_option", self.read_only_option, "can return stale data; use ReadOnlyOption.SAFE")
        if self.election_timeout is None and self.heartbeat_interval is None:
            # Times in seconds can be checked only together with the length of a tick. `Config` does
            # that.
            NativeConfig(self.settings(tick_interval=0.1))

    def settings(self, tick_interval: float) -> dict[str, Any]:
        """Returns the options that were given, under the names that the library has for them."""
        given = {name: getattr(self, name) for name in _OPTIONS if getattr(self, name) is not None}
        for name, in_seconds in (("election_tick", self.election_timeout), ("heartbeat_tick", self.heartbeat_interval)):
            if in_seconds is not None:
                given[name] = max(1, math.ceil(round(in_seconds / tick_interval, 6)))
        return given

    def validate(self) -> None:
        """Does nothing, because the options are checked when the object is made. It is kept so that
        programs that call it still run."""
