"""`RaftConfig`: options of the Raft protocol, such as election timing."""

import enum
from dataclasses import dataclass
from typing import Any, Final

from .._ffi.config import NativeConfig
from .._ffi.durations import Duration, to_seconds
from .native_config import checked, invalid, kinds_of
from .setting_names import explains_unknown_names
from .sizes import Size


class ReadOnlyOption(enum.IntEnum):
    """How reads are made linearizable. Only `SAFE` is supported, because lease-based reads can return stale data unless
    clock drift is bounded.
    """

    SAFE = 0
    LEASE_BASED = 1

    Safe = SAFE
    LeaseBased = LEASE_BASED


#: The options that exist only for compatibility with raftify-py.
LEGACY_OPTIONS: Final = ("applied", "skip_bcast_commit", "batch_append", "omit_heartbeat_log")
#: The options in seconds, which the engine converts to ticks.
_DURATIONS: Final = ("election_timeout", "heartbeat_interval")
#: The options that `RaftConfig` converts, checks or ignores, instead of passing them to the engine.
_PYTHON_ONLY_OPTIONS: Final = (*_DURATIONS, "read_only_option", "id", *LEGACY_OPTIONS)


@explains_unknown_names
@dataclass(frozen=True)
class RaftConfig:
    """Raft protocol options, for `Config(raft_config=…)`. None selects the default.

    Times are in ticks of `Config.tick_interval`, except that `election_timeout` and `heartbeat_interval` are
    durations, such as `1.5` or `"500ms"`. Sizes are bytes, or strings such as `"4MiB"`.

    The raftify-py options `applied`, `skip_bcast_commit`, `batch_append` and `omit_heartbeat_log` are accepted but
    have no effect.
    """

    #: The default for `raftify_cli serve --id`. A node that is given another id logs a warning.
    id: int | None = None
    #: How many ticks a node waits without a leader before it starts an election.
    election_tick: int | None = None
    #: The ticks between two heartbeats.
    heartbeat_tick: int | None = None
    applied: int | None = None
    #: The maximum size of the entries in one message, in bytes.
    max_size_per_msg: Size | None = None
    #: The maximum number of messages with entries in flight to one peer.
    max_inflight_msgs: int | None = None
    #: Whether a leader steps down when it does not hear from a majority.
    check_quorum: bool | None = None
    #: Whether a node checks that it could win before it starts an election.
    pre_vote: bool | None = None
    #: The lower bound of the randomized election timeout. With 0 or None, it is `election_tick`.
    min_election_tick: int | None = None
    #: The upper bound of the randomized election timeout. With 0 or None, it is twice `election_tick`.
    max_election_tick: int | None = None
    read_only_option: ReadOnlyOption | None = ReadOnlyOption.SAFE
    skip_bcast_commit: bool = False
    batch_append: bool = False
    #: Among the voters that have caught up, the one with the highest priority becomes the leader.
    priority: int | None = None
    #: The maximum size of uncommitted proposals, in bytes. Further proposals raise `Overloaded`.
    max_uncommitted_size: Size | None = None
    #: The maximum size of one batch of entries passed to the store, in bytes.
    max_committed_size_per_ready: Size | None = None
    omit_heartbeat_log: bool = True
    #: How long a leader may be silent before it is replaced: `election_tick` as a duration. If nothing is set in
    #: ticks, a timeout below the default of 1 second also shortens the tick and the heartbeat.
    election_timeout: Duration | None = None
    #: An alternative to `heartbeat_tick`, as a duration.
    heartbeat_interval: Duration | None = None

    def __post_init__(self) -> None:
        for name, kind in _OPTIONS.items():
            if isinstance(value := getattr(self, name), str):
                object.__setattr__(self, name, checked(name, kind, value))
            elif value is not None:
                checked(name, kind, value)
        for ticks, in_seconds in (("election_tick", "election_timeout"), ("heartbeat_tick", "heartbeat_interval")):
            value = getattr(self, in_seconds)
            if value is None:
                continue
            object.__setattr__(self, in_seconds, checked(in_seconds, "seconds", value))
            if getattr(self, ticks) is not None:
                raise invalid(
                    in_seconds, value, f"conflicts with {ticks} ({getattr(self, ticks)}); set only one of them"
                )
        if self.read_only_option not in (ReadOnlyOption.SAFE, None):
            raise invalid("read_only_option", self.read_only_option, "can return stale data; use ReadOnlyOption.SAFE")
        if self.election_timeout is None and self.heartbeat_interval is None:
            # Only `Config` knows the tick interval and the size of the largest proposal, so it checks what depends on them.
            NativeConfig({**self.settings(), "max_proposal_size": 1})

    def settings(self, tick_interval: float = 0.1) -> dict[str, Any]:
        """Returns the options that were given, under the engine's names for them. `tick_interval` is ignored."""
        given = {name: getattr(self, name) for name in _OPTIONS if getattr(self, name) is not None}
        for name in _DURATIONS:
            if (duration := getattr(self, name)) is not None:
                given[name] = to_seconds(duration)
        return given

    def validate(self) -> None:
        """Does nothing, because the options are validated on construction. Kept for compatibility with raftify-py."""


#: The options that are passed to the engine unchanged, with the kind of value that each takes. An option that is None
#: is not passed, so the engine's default applies. Only `priority` can be negative.
_OPTIONS: Final = kinds_of(RaftConfig, without=_PYTHON_ONLY_OPTIONS) | {"priority": "integer"}
