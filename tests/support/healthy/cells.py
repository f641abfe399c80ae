"""The cells of the matrix. In each, the commands take less than half of the cluster's time."""

from dataclasses import dataclass
from enum import Enum


class Condition(str, Enum):
    """Something ordinary that happens to a cluster."""

    COSTLY_WRITES = "costly"
    BUSY_FOLLOWERS = "busy-followers"
    BUSY_LEADER = "busy-leader"
    FOLLOWER_RESTARTS = "follower-restarts"
    LEADER_RESTART = "leader-restart"
    SNAPSHOTS = "snapshots"
    BURSTS = "bursts"
    SHORT_DEADLINES = "short-deadlines"
    LEADER_JOB = "job"
    DYING_CLIENTS = "dying-clients"


ROUND_TRIPS_MS = (0, 80)
COMBINATIONS = [
    (Condition.BUSY_FOLLOWERS, Condition.BUSY_LEADER),
    (Condition.BUSY_FOLLOWERS, Condition.BURSTS),
    (Condition.FOLLOWER_RESTARTS, Condition.COSTLY_WRITES),
    (Condition.LEADER_RESTART, Condition.BURSTS, Condition.DYING_CLIENTS),
    (
        Condition.BUSY_FOLLOWERS,
        Condition.SNAPSHOTS,
        Condition.SHORT_DEADLINES,
        Condition.DYING_CLIENTS,
    ),
    (Condition.LEADER_JOB, Condition.SNAPSHOTS, Condition.SHORT_DEADLINES, Condition.DYING_CLIENTS),
]


@dataclass(frozen=True)
class Cell:
    round_trip_ms: int
    conditions: tuple[Condition, ...]

    @property
    def name(self) -> str:
        conditions = "+".join(condition.value for condition in self.conditions)
        return f"{self.round_trip_ms}ms-{conditions or 'plain'}"

    @property
    def allowed_elections(self) -> int:
        """Leadership moves only if the leader restarts, or is slower than a follower (S42)."""
        restarts = Condition.LEADER_RESTART in self.conditions
        is_slow = Condition.BUSY_LEADER in self.conditions and Condition.BUSY_FOLLOWERS not in self.conditions
        return 1 if restarts or is_slow else 0


CELLS = [
    Cell(round_trip_ms, conditions)
    for round_trip_ms in ROUND_TRIPS_MS
    for conditions in [(), *((condition,) for condition in Condition), *COMBINATIONS]
]
