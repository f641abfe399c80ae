"""`Config` and `RaftConfig` with the argument order, values and accessors of raftify-py."""

import copy
import os
from collections.abc import Callable, Mapping
from dataclasses import fields
from typing import TYPE_CHECKING, Any, Final

from .._ffi.durations import Duration
from .._model import config as _config
from .._model import raft_config as _raft_config
from .._model.peers import Peers
from ._enums import ReadOnlyOption

#: The defaults that the accessors return for unset options (docs/reference/settings.md). All others default to 0.
_OPTION_DEFAULTS: Final[Mapping[str, Any]] = {
    "election_tick": 10,
    "heartbeat_tick": 2,
    "max_size_per_msg": 1 << 20,
    "max_inflight_msgs": 256,
    "check_quorum": True,
    "pre_vote": True,
    "max_uncommitted_size": 256 << 20,
    "max_committed_size_per_ready": 16 << 20,
}


class _Ticks(int):
    """The configured value of an option. Calling it returns the effective value."""

    holds: int

    def __call__(self) -> int:
        return self.holds


class _Bound:
    """An option that can be both read and called, because `config.min_election_tick` is a method in raftify-py and a
    field in `raftify_ffi`."""

    def __init__(self, name: str, timeouts: int) -> None:
        self._name, self._timeouts = name, timeouts

    def __call__(self, config: RaftConfig) -> int:
        return int(vars(config)[self._name] or self._timeouts * config.get_election_tick())

    def __get__(self, config: RaftConfig | None, _: object = None) -> Any:
        if config is None:
            return self
        ticks = _Ticks(vars(config)[self._name] or 0)
        ticks.holds = self(config)
        return ticks

    def __set__(self, config: RaftConfig, value: int | None) -> None:
        vars(config)[self._name] = value


class RaftConfig(_raft_config.RaftConfig):
    """The Raft options, as in raftify-py. You can change them until you pass them to a `Config`.

    `max_size_per_msg=0` selects the default here, whereas in raftify-py it means one entry per message. Reads are
    linearizable with either `read_only_option`.
    """

    min_election_tick = _Bound("min_election_tick", 1)
    max_election_tick = _Bound("max_election_tick", 2)
    __hash__ = None  # type: ignore[assignment]

    if TYPE_CHECKING:
        #: There are `get_x()` and `set_x(value)` for every field.
        def __getattr__(self, name: str) -> Callable[..., Any]: ...

    def __post_init__(self) -> None:
        given = self.read_only_option
        _set(self, "read_only_option", None)
        super().__post_init__()
        _set(self, "read_only_option", ReadOnlyOption.Safe if given is None else given)

    def settings(self, tick_interval: float = 0.1) -> dict[str, Any]:
        given = super().settings(tick_interval)
        if given.get("max_size_per_msg") == 0:
            del given["max_size_per_msg"]
        return given

    def validate(self) -> None:
        """Validates the current options. Raises `InvalidConfig` if they are invalid."""
        self.__post_init__()


def _set(config: RaftConfig, name: str, value: object) -> None:
    """Sets an option, bypassing the immutability of `raftify_ffi.RaftConfig`."""
    object.__setattr__(config, name, value)


def _accessors(name: str) -> None:
    def get(self: RaftConfig) -> Any:
        value = getattr(self, name)
        return _OPTION_DEFAULTS.get(name, 0) if value is None else value

    def set_(self: RaftConfig, value: Any) -> None:
        _set(self, name, value)

    setattr(RaftConfig, f"get_{name}", get)
    setattr(RaftConfig, f"set_{name}", set_)


for _field in fields(_raft_config.RaftConfig):
    _accessors(_field.name)


class Config(_config.Config):
    """A node's settings, as in `raftify_ffi.Config`, with the argument order and default `log_dir` of raftify-py.

    A node always resumes from the existing data in its directory, so `restore_wal_from`, `restore_wal_snapshot_from`
    and `bootstrap_from_snapshot` have no effect.
    """

    def __init__(
        self,
        raft_config: _raft_config.RaftConfig | None = None,
        log_dir: str | os.PathLike[str] | None = None,
        save_compacted_logs: bool | None = None,
        compacted_log_dir: str | os.PathLike[str] | None = None,
        compacted_log_size_threshold: int | None = None,
        tick_interval: Duration | None = None,
        lmdb_map_size: int | None = None,
        cluster_id: str | int | None = None,
        conf_change_request_timeout: Duration | None = None,
        initial_peers: Peers | Mapping[int, str] | None = None,
        snapshot_interval: Duration | None = None,
        restore_wal_from: int | None = None,
        restore_wal_snapshot_from: int | None = None,
        *,
        bootstrap_from_snapshot: bool | None = None,
        **settings: Any,
    ) -> None:
        super().__init__(
            copy.copy(raft_config),
            "./" if log_dir is None else log_dir,
            bool(save_compacted_logs),
            compacted_log_dir,
            compacted_log_size_threshold,
            snapshot_interval,
            tick_interval,  # type: ignore[arg-type]  # None is the default
            lmdb_map_size,
            cluster_id,  # type: ignore[arg-type]
            conf_change_request_timeout=conf_change_request_timeout,  # type: ignore[arg-type]
            initial_peers=initial_peers,
            **settings,
        )
        self.restore_wal_from = restore_wal_from
        self.restore_wal_snapshot_from = restore_wal_snapshot_from
        self.bootstrap_from_snapshot = bootstrap_from_snapshot
