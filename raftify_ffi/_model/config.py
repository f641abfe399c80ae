"""`Config`: all settings of a node, which are checked together when the object is made."""

from __future__ import annotations

import difflib
import importlib
import inspect
import logging
import os
import sys
from collections.abc import Mapping
from typing import Any, Final

from .._errors import InvalidConfig
from .native_config import NativeConfig, as_text, checked, invalid
from .peers import InitialRole, Peer, Peers, checked_peers
from .raft_config import RaftConfig
from .tls import TlsConfig, checked_tls

_log = logging.getLogger("raftify")

#: The settings that are passed to the library unchanged, with the kind of value that each takes. A
#: setting that is None is not passed, and the library's default applies.
_SETTINGS: Final = {
    "log_dir": "path",
    "cluster_id": "text",
    "listen_addr": "text",
    "tick_interval": "seconds",
    "request_timeout": "seconds",
    "conf_change_request_timeout": "seconds",
    "max_proposal_size": "count",
    "max_pending_proposals": "count",
    "max_pending_bytes": "count",
    "max_inflight_bytes": "count",
    "max_unapplied_entries": "count",
    "snapshot_entries": "count",
    "snapshot_bytes": "count",
    "snapshot_interval": "seconds",
    "trailing_entries": "count",
    "log_engine": "text",
    "disk_quota": "count",
    "hung_write": "seconds",
    "hung_program": "seconds",
    "terminate_on_remove": "flag",
    "verify_results": "flag",
    "accept_older_copy": "flag",
}

#: The settings that may change while a node runs. The library refuses the others.
_CHANGEABLE: Final = (
    "request_timeout",
    "conf_change_request_timeout",
    "snapshot_entries",
    "snapshot_bytes",
    "snapshot_interval",
    "trailing_entries",
)
#: The settings that the library does not know.
_OF_PYTHON: Final = ("on_apply_error", "replace_lost_voters")
#: The election timeouts for which a voter has to be silent before it may be replaced.
_ELECTIONS: Final = 10
#: The number of ticks of an election timeout that is not set.
_ELECTION_TICK: Final = 10

APPLY_ERROR_POLICIES: Final = ("reply", "stop")


class Config:
    """The settings of a node.

    A name that does not exist, a value of a wrong type or one that cannot work raises
    `InvalidConfig`, which names the setting, its value and what to do. Times are in seconds and
    sizes in bytes. `None` stands for the default.

    Which cluster, and where:

    - `log_dir`: the parent of the node's own directory, which is `<log_dir>/node-<id>`. A leading `~`
      is the home directory.
    - `cluster_id`: a name for the cluster. Initial members with different names refuse each other.
    - `initial_peers`: the initial members, if `Raft.build` is given no `peers`.
    - `listen_addr`: the address to listen at, if it is not the one that others dial.
    - `tls`: the certificates. Without them connections are not encrypted, and everybody who reaches
      the node's port can read and change everything.
    - `raft_config`: the timing of elections and other options of raft itself, see `RaftConfig`.

    Time:

    - `tick_interval`: the length of a tick, in which `RaftConfig` counts.
    - `request_timeout`, `conf_change_request_timeout`: the deadline of a call that names none. The
      second is for changes of the members and of the leader.
    - `hung_write`: after so long a write to the disk counts as hung, and a leader steps down.
    - `hung_program`: after so long in which the program has taken nothing from its node, a leader
      hands over to another voter.

    Snapshots and the log:

    - `snapshot_entries`, `snapshot_bytes`, `snapshot_interval`: a snapshot is taken after so many
      entries, so many bytes of entries or so much time, whichever comes first. 0 switches a
      condition off; time counts only if an interval is given. Each member takes its snapshots at
      indexes of its own, so that not all do it at the same time: up to half an interval sooner, or
      once up to an interval later.
    - `trailing_entries`: so many entries before a snapshot are kept for followers that lag behind.
    - `log_engine`: "segment" or "lmdb", the format of the log in a new directory. An existing
      directory is opened in the format that it has.
    - `disk_quota`: the size that the log may have on disk.

    Limits:

    - `max_proposal_size`: the size of one command. A larger one is `ProposalTooLarge`. The setting
      has to be the same on every node.
    - `max_pending_proposals`, `max_pending_bytes`: the proposals and reads that wait on this node,
      in number and size. Past the limit a call ends with `Overloaded`.
    - `max_unapplied_entries`: the entries that are committed and not yet applied on this node. Past
      the limit proposals end with `Overloaded`.
    - `max_inflight_bytes`: the size of the entries that are on their way to one peer.

    Behaviour:

    - `on_apply_error`: with "reply", an exception of `apply` is the outcome of the command. With
      "stop", it stops the node.
    - `verify_results`: the nodes also compare what `apply` returned. The setting counts on the
      nodes that found the cluster.
    - `terminate_on_remove`: the node ends when it is removed from the cluster.
    - `replace_lost_voters`: after so many seconds without a sign of a voter, the leader removes it and
      makes a learner that is up to date a voter in its place. The setting should be the same on every
      node.
    - `accept_older_copy`: the node takes part although its directory is an older copy. It is for
      the one start in which there is no majority without such members.

    These are accepted from earlier releases and have no effect, because the library decides what
    they tuned: `save_compacted_logs`, `compacted_log_dir`, `compacted_log_size_threshold` (use
    `trailing_entries`), `lmdb_map_size` (the map is sparse and large; use `disk_quota` for a
    limit), `restore_wal_from` and `restore_wal_snapshot_from` (a directory with data always resumes
    what it was).
    """

    def __init__(
        self,
        raft_config: RaftConfig | None = None,
        log_dir: str | os.PathLike[str] = "./logs",
        save_compacted_logs: bool = False,
        compacted_log_dir: str | os.PathLike[str] | None = None,
        compacted_log_size_threshold: int | None = None,
        snapshot_interval: float | None = None,
        tick_interval: float = 0.1,
        lmdb_map_size: int | None = None,
        cluster_id: str | int = "default",
        terminate_on_remove: bool = False,
        conf_change_request_timeout: float = 30.0,
        *,
        initial_peers: Peers | Mapping[int, str] | None = None,
        restore_wal_from: object = None,
        restore_wal_snapshot_from: object = None,
        bootstrap_from_snapshot: object = None,
        listen_addr: str | None = None,
        request_timeout: float = 5.0,
        max_proposal_size: int = 16 << 20,
        max_pending_proposals: int | None = None,
        max_pending_bytes: int | None = None,
        max_inflight_bytes: int | None = None,
        max_unapplied_entries: int | None = None,
        snapshot_entries: int = 100_000,
        snapshot_bytes: int = 64 << 20,
        trailing_entries: int = 10_000,
        log_engine: str = "segment",
        disk_quota: int | None = None,
        hung_write: float | None = None,
        on_apply_error: str = "reply",
        verify_results: bool = False,
        accept_older_copy: bool = False,
        tls: TlsConfig | None = None,
        hung_program: float | None = None,
        replace_lost_voters: float | None = None,
    ) -> None:
        if raft_config is not None and not isinstance(raft_config, RaftConfig):
            raise invalid("raft_config", raft_config, "is not a RaftConfig")
        self.tls = checked_tls(tls)
        self.raft_config = raft_config or RaftConfig()
        self.log_dir = os.fspath(checked("log_dir", "path", _or_default("log_dir", log_dir)))
        self.save_compacted_logs = save_compacted_logs
        self.compacted_log_dir = compacted_log_dir
        self.compacted_log_size_threshold = compacted_log_size_threshold
        self.snapshot_interval = snapshot_interval
        self.tick_interval: float = _or_default("tick_interval", tick_interval)
        self.lmdb_map_size = lmdb_map_size
        self.cluster_id = str(_or_default("cluster_id", cluster_id))
        self.terminate_on_remove = terminate_on_remove
        self.conf_change_request_timeout: float = _or_default(
            "conf_change_request_timeout", conf_change_request_timeout
        )
        self.initial_peers = checked_peers(initial_peers)
        self.listen_addr = listen_addr
        self.request_timeout: float = _or_default("request_timeout", request_timeout)
        self.max_proposal_size = max_proposal_size
        self.max_pending_proposals = max_pending_proposals
        self.max_pending_bytes = max_pending_bytes
        self.max_inflight_bytes = max_inflight_bytes
        self.max_unapplied_entries = max_unapplied_entries
        self.snapshot_entries = snapshot_entries
        self.snapshot_bytes = snapshot_bytes
        self.trailing_entries = trailing_entries
        self.log_engine = log_engine
        self.disk_quota = disk_quota
        self.hung_write = hung_write
        self.hung_program = hung_program
        self.replace_lost_voters = replace_lost_voters
        self.on_apply_error: str = _or_default("on_apply_error", on_apply_error)
        self.verify_results = verify_results
        self.accept_older_copy = accept_older_copy
        if bootstrap_from_snapshot is not None:
            raise invalid(
                "bootstrap_from_snapshot",
                bootstrap_from_snapshot,
                "is not supported; put the data in through proposals, or join",
            )
        if save_compacted_logs:
            _log.warning(
                "Config: save_compacted_logs has no effect here: use trailing_entries to keep entries before a snapshot"
            )
        self.validate()

    def validate(self) -> None:
        """Checks the settings as they are now. Raises `InvalidConfig` if they cannot work."""
        if self.on_apply_error not in APPLY_ERROR_POLICIES:
            raise invalid("on_apply_error", self.on_apply_error, f"is not one of {', '.join(APPLY_ERROR_POLICIES)}")
        self.to_native()
        if self.replace_lost_voters is not None:
            checked("replace_lost_voters", "seconds", self.replace_lost_voters)
            ticks = self.settings().get("election_tick", _ELECTION_TICK)
            least = _ELECTIONS * ticks * self.tick_interval
            if self.replace_lost_voters < least:
                raise invalid(
                    "replace_lost_voters",
                    self.replace_lost_voters,
                    f"is too short: a voter that is just started again would be removed for good; use at least {least:g}, better 600",
                )

    def _hung_program(self) -> float:
        """Returns `hung_program`, or its default: three election timeouts."""
        if self.hung_program is not None:
            return self.hung_program
        ticks: int = self.settings().get("election_tick", _ELECTION_TICK)
        return 3 * ticks * self.tick_interval

    def settings(self) -> dict[str, Any]:
        """Returns the settings that were given, under the names that the library has for them."""
        given = {
            name: checked(name, kind, getattr(self, name))
            for name, kind in _SETTINGS.items()
            if getattr(self, name) is not None
        }
        certificates = self.tls.settings() if self.tls is not None else {}
        return {**given, **certificates, **self.raft_config.settings(given.get("tick_interval") or 0.1)}

    def changes_to(self, other: Config) -> dict[str, str]:
        """Returns the settings that are different in `other`, as the library takes them. Raises
        `InvalidConfig` if one of them cannot change while a node runs."""
        if not isinstance(other, Config):
            raise InvalidConfig(f"cfg: {other!r} is not a Config", field="cfg", value=other)
        other.validate()
        before, after = self.settings(), other.settings()
        changed = [name for name in {**before, **after} if before.get(name) != after.get(name)]
        changed += [name for name in _OF_PYTHON if getattr(self, name) != getattr(other, name)]
        for name in changed:
            if name not in _CHANGEABLE:
                raise invalid(
                    name,
                    after.get(name, getattr(other, name, None)),
                    f"cannot take effect while the node runs: start it again. These can: {', '.join(_CHANGEABLE)}",
                )
        return {name: as_text(after.get(name, _or_default(name, None) or 0)) for name in changed}

    def to_native(self) -> NativeConfig:
        """Returns the settings as an object of the C library, for internal use. Raises
        `InvalidConfig` if they cannot work."""
        return NativeConfig(self.settings())

    def __repr__(self) -> str:
        return f"Config({', '.join(f'{name}={value!r}' for name, value in self.__dict__.items())})"

    def __eq__(self, other: object) -> bool:
        return self.__dict__ == other.__dict__ if isinstance(other, Config) else NotImplemented

    __hash__ = None  # type: ignore[assignment]

    @classmethod
    def from_dict(cls, settings: Mapping[str, Any]) -> Config:
        """Returns a `Config` from plain data, such as a parsed file.

        The keys are the names of the settings. The table `raft` (or `raft_config`) has the settings
        of `RaftConfig`, and `tls` those of `TlsConfig`. Raises `InvalidConfig` for an unknown name
        or a value that cannot work.
        """
        values = _known("", settings, Config)
        if (raft := values.pop("raft", None)) is not None:
            if not isinstance(raft, Mapping):
                raise invalid("raft", raft, "is not a table of RaftConfig's settings")
            values["raft_config"] = raft
        if isinstance(raft := values.get("raft_config"), Mapping):
            values["raft_config"] = RaftConfig(**_known("raft.", raft, RaftConfig))
        if isinstance(values.get("tls"), Mapping):
            values["tls"] = TlsConfig.from_dict(values["tls"])
        if isinstance(peers := values.get("initial_peers"), Mapping):
            values["initial_peers"] = {_node_id(key): _peer(key, peer) for key, peer in peers.items()}
        return cls(**values)

    @classmethod
    def from_toml(cls, path: str | os.PathLike[str]) -> Config:
        """Returns a `Config` from a TOML file.

        The settings are at the top level, those of `RaftConfig` in the table `[raft]`, and those of
        `TlsConfig` in `[tls]`. The table `[initial_peers]` has addresses by id: `1 = "host:port"`,
        or `1 = {addr = "host:port", role = "learner"}`. Raises `InvalidConfig` if the file is not
        TOML or a setting cannot work, and `OSError` if it cannot be read.
        """
        toml = _toml_reader(path)
        try:
            with open(path, "rb") as file:
                # Some editors put a mark at the beginning, which is no part of the text.
                text = file.read().decode("utf-8-sig")
            settings = toml.loads(text.replace("\r\n", "\n"))
        except UnicodeDecodeError as error:
            raise InvalidConfig(f"{os.fspath(path)}: not UTF-8; save it in that encoding: {error}") from error
        except toml.TOMLDecodeError as error:
            raise InvalidConfig(f"{os.fspath(path)}: not TOML: {error}") from error
        return cls.from_dict(settings)


def _or_default(name: str, value: Any) -> Any:
    """Returns the value, or the default of the parameter if the value is None. For settings whose
    default is None, the library knows the default."""
    return inspect.signature(Config.__init__).parameters[name].default if value is None else value


def _known(table: str, settings: Mapping[str, Any], taken_by: type) -> dict[str, Any]:
    """Returns the settings as a dict, if the class takes all their names. Otherwise raises
    `InvalidConfig`."""
    if not isinstance(settings, Mapping):
        raise InvalidConfig(f"{settings!r} is not a mapping of settings", value=settings)
    names = [*inspect.signature(taken_by).parameters, *([] if table else ["raft"])]
    for name in settings:
        if name not in names:
            raise InvalidConfig(
                f"{table}{name}: {_remedy(table, str(name), names)}",
                field=f"{table}{name}",
                value=settings[name],
            )
    return dict(settings)


def _remedy(table: str, name: str, names: list[str]) -> str:
    """Returns what to do about a name that is not among those of its table."""
    if name in ("peers", "nodes", "members"):
        return "the addresses of the initial members belong in the table [initial_peers]"
    others = {
        "[raft]": inspect.signature(RaftConfig).parameters,
        "[tls]": inspect.signature(TlsConfig).parameters,
        "": inspect.signature(Config).parameters,
    }
    for where, known in others.items():
        plain = name.removeprefix("tls_") if where == "[tls]" else name
        if plain in known and where != f"[{table.rstrip('.')}]":
            renamed = f" as {plain}" if plain != name else ""
            return (
                f"this setting belongs in the table {where}{renamed}"
                if where
                else "this setting belongs above all tables"
            )
    alike = difflib.get_close_matches(name, names, 1)
    return f"there is no setting of this name{f'; is it {table}{alike[0]}?' if alike else '; leave it out'}"


def _node_id(key: object) -> int:
    """Returns the id of a member as a number. In plain data, such as TOML, keys are text."""
    try:
        return int(key)  # type: ignore[call-overload,no-any-return]
    except (TypeError, ValueError):
        # In TOML, every line behind the name of a table belongs to that table.
        if any(key in inspect.signature(settings).parameters for settings in (Config, RaftConfig)):
            field = f"initial_peers.{key}"
            raise InvalidConfig(f"{field}: {_remedy('initial_peers.', str(key), [])}", field=field) from None
        raise invalid("initial_peers", key, "is not a node's id: a whole number from 1 on") from None


def _peer(key: object, given: object) -> Any:
    """Returns a member from plain data: its address, or a `Peer` for a table with address and role."""
    if not isinstance(given, Mapping):
        return given
    try:
        return Peer(given["addr"], InitialRole.from_str(given.get("role", "voter")))
    except (KeyError, ValueError) as error:
        reason = "has no addr" if isinstance(error, KeyError) else str(error)
        raise invalid(f"initial_peers.{key}", dict(given), f"is no member: {reason}") from None


def _toml_reader(path: str | os.PathLike[str]) -> Any:
    name = "tomllib" if sys.version_info >= (3, 11) else "tomli"
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        raise InvalidConfig(
            f"{os.fspath(path)}: reading TOML on Python 3.10 needs the package tomli: pip install tomli"
        ) from error
