"""The clock of a ready part that a test has without a cluster."""

from raftify_ffi import Timed


def later(part: Timed, seconds: float) -> None:
    """Lets so many seconds pass for the part. Its alarms count from this moment, as they do from the
    leader's next word."""
    part.pass_time(0, part.alarms.told, part.raft.index)
    part.raft.now += seconds
    part.pass_time(0, part.alarms.told + seconds, part.raft.index)
