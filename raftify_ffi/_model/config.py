"""`Config`: the settings of a node, validated together on construction."""

import difflib
import inspect
import logging
import math
import os
import re
import unicodedata
from collections.abc import Mapping
from typing import Any, Final
lazy import tomllib

from .._errors import InvalidConfig
from .._ffi.config import NativeConfig, as_text
from .._ffi.durations import Duration
from .._util.key_text import without_credentials
from .credentials import Credential, Credentials, hidden
from .native_config import checked, invalid, kinds_of
from .paths import check_not_key_text
from .peers import InitialRole, Peer, Peers, checked_peers
from .raft_config import LEGACY_OPTIONS, RaftConfig
from .setting_names import TOKEN_ADVICE, explains_unknown_names
from .sizes import DEFAULT_MAX_PROPOSAL_BYTES, Size
from .tls import TlsConfig, checked_tls

_log = logging.getLogger("raftify")

#: The parameters of `Config` that hold other settings, members or credentials, and are passed to the engine separately.
_NESTED_SETTINGS: Final = ("raft_config", "initial_peers", "tls", "secret", "secret_file", "insecure")
#: The parameters of `Config` that exist only for compatibility with raftify-py.
_LEGACY_SETTINGS: Final = (
    "save_compacted_logs",
    "compacted_log_dir",
    "compacted_log_size_threshold",
    "lmdb_map_size",
    "restore_wal_from",
    "restore_wal_snapshot_from",
    "bootstrap_from_snapshot",
)
#: The settings that may change while a node runs. The engine rejects changes to the others.
_CHANGEABLE: Final = (
    "request_timeout",
    "conf_change_request_timeout",
    "snapshot_entries",
    "snapshot_bytes",
    "snapshot_interval",
    "trailing_entries",
    "verify_interval",
)
#: The settings that are implemented in Python, and unknown to the engine.
_PYTHON_ONLY_SETTINGS: Final = (
    "on_apply_error",
    "replace_lost_voters",
    "shutdown_snapshot_timeout",
    "changed_code",
    "accept_code",
)
#: The keys that exist only in the table `[serve]`, and the keys of its `sql_setting`.
_SERVE_OPTIONS: Final = ("sql", "sql_setting", "on_connect", "extension", "http", "log_level", "log_format")
SQL_DURATIONS: Final = ("write_timeout", "idle_timeout")
SQL_SIZES: Final = (
    "max_write_memory",
    "max_write_bytes",
    "max_transaction_size",
    "max_wal_bytes",
    "max_result_bytes",
    "max_pool_memory",
)
#: The minimum number of election timeouts for which a voter must be silent before it may be replaced.
_MIN_SILENT_ELECTIONS: Final = 10
#: The default election timeout, in ticks.
_DEFAULT_ELECTION_TICKS: Final = 10
DEFAULT_DRAIN_TIMEOUT_S: Final = 5.0

APPLY_ERROR_POLICIES: Final = ("reply", "stop")
#: Begins an `accept_code` that is for a deployment with downtime.
DOWNTIME_PREFIX: Final = "downtime-"
_CHANGED_CODE_POLICIES: Final = ("report", "refuse")


class DefaultPolicy(str):
    """The type of the default of `changed_code`, because an explicit `"refuse"` is stricter."""


_REFUSE_BY_DEFAULT: Final = DefaultPolicy("refuse")


@explains_unknown_names
class Config:
    """The settings of a node.

    Times are seconds, `timedelta`s or strings such as `"500ms"`. Sizes are bytes, or strings such as `"2GiB"`. `None`
    selects the default. An unknown name or an invalid value raises `InvalidConfig`, which names the setting and says
    how to fix it.

    Args:
        log_dir: The parent of the node's directory, which is `<log_dir>/node-<id>`. A leading `~` is expanded.
        cluster_id: The cluster's name. Initial members with different names reject each other.
        initial_peers: The initial members, used if `Raft.build` gets no `peers`.
        listen_addr: The address to listen on, if it differs from the one that others connect to.
        secret: The cluster's secret, from `raftify_cli secret new`, or a list of secrets during a rotation. It
            authenticates and encrypts every connection. The default is the variable `RAFTIFY_SECRET`. A `Config` that
            has one never shows it, and cannot be pickled.
        secret_file: The path of a file that holds the secrets. The node reads it again when it changes. The default
            is the variable `RAFTIFY_SECRET_FILE`.
        insecure: Whether to accept callers without a credential, who can then read and change everything. A node
            that listens beyond loopback needs a secret, certificates or this. The default is the variable
            `RAFTIFY_INSECURE`.
        tls: The node's certificates, in place of a secret. With them, the node ignores those variables.
        raft_config: Election timing and other Raft protocol options.
        tick_interval: The length of a tick, the unit of time in `RaftConfig`. A short `election_timeout` lowers the
            default.
        request_timeout: The default deadline of a call.
        conf_change_request_timeout: The default deadline of membership changes and leadership transfers.
        drain_timeout: How long a leader waits for the open SQL transaction before it stops or transfers leadership.
            The default is 5 seconds.
        hung_write: How long a disk write may take before it counts as hung, and a leader steps down.
        hung_program: How long the application may leave its node's work unprocessed before a leader transfers
            leadership to another voter.
        snapshot_entries: Take a snapshot after this many entries. The first of the three snapshot conditions to be
            met triggers it, and 0 disables a condition. Members stagger their snapshots: each takes them up to half
            an interval early, or once up to an interval late.
        snapshot_bytes: Take a snapshot after this many bytes of entries.
        snapshot_interval: Take a snapshot after this much time. Disabled by default.
        trailing_entries: How many entries before a snapshot to keep for followers that lag behind. By default, only
            their size is limited.
        log_cache_size: How many bytes of applied entries stay in memory. The default depends on the node's memory.
        log_engine: The log format for a new directory, `"segment"` or `"lmdb"`. An existing directory keeps its
            format.
        disk_quota: The maximum size of the log on disk.
        disk_reserve: The free disk space that commands which add data must leave. Deletes may use half of it. By
            default, it follows from the size of the disk.
        state_quota: The size of state that this node can hold. The cluster uses the smallest value among its members,
            unless `Raft.set_state_quota` has set one. At the quota, commands that add data raise `QuotaExceeded`.
            A `Replicated` class derives the default from the node's memory. That default is enforced for a datastore's
            voters, and otherwise only warns. 0 means none.
        enforce_state_quota: If False, this node's quota is only reported, and no command is rejected because of it.
        max_proposal_size: The maximum size of a command. A larger one raises `ProposalTooLarge`. It must be the same
            on every node.
        max_pending_proposals: The maximum number of proposals and reads waiting on this node. Further calls raise
            `Overloaded`.
        max_pending_bytes: The maximum total size of those proposals and reads.
        max_reply_bytes: The maximum total size of the results that clients have not read yet. The default depends on
            the node's memory.
        max_buffer_bytes: The maximum total size of all requests and results that the node holds. Further calls raise
            `Overloaded`. The default depends on the node's memory.
        max_unapplied_entries: The maximum number of committed entries that this node has not yet applied. Further
            proposals raise `Overloaded`.
        max_inflight_bytes: The maximum size of the entries in flight to one peer, and of the clients' calls in flight.
            The default depends on the node's memory.
        on_apply_error: With `"reply"`, an exception from `apply` is the command's outcome. With `"stop"`, it stops
            the node.
        verify_results: Whether nodes also compare the results of `apply`. Set it on the nodes that bootstrap the
            cluster.
        verify_interval: The minimum time between the starts of two background comparisons of the members' states.
            With 0, they are compared only on request. The leader's value applies.
        terminate_on_remove: Whether the node stops when it is removed from the cluster.
        replace_lost_voters: How long a voter may be silent before the leader removes it, and promotes an up-to-date
            learner in its place. Use the same value on every node.
        shutdown_snapshot_timeout: How long a graceful stop may take for the snapshot of a class, or of an in-memory
            store of bytes. 0 skips the snapshot.
        changed_code: What to do about a new release of a `Replicated` class. With `"refuse"`, an unmarked change of a
            command starts only after all nodes have stopped gracefully. A node also does not start if it replays its
            log to another state, and is held back if its state differs from a majority on the previous release. With
            `"report"`, it runs, and a difference fails `health`. By default, code whose source is unknown or cannot
            be inspected is only reported. Pass `"refuse"` explicitly to refuse that too.
        accept_code: The hash from such an error or report. It allows an unmarked refactoring, whose behaviour is
            still checked. With the prefix `downtime-`, the commands may behave differently, so the releases must
            not apply the same entries. The error of a differing replay has its own hash, which keeps the new state.
        accept_older_copy: Lets the node take part even though its directory is an older copy. Use it for a single
            start, when there is no majority without such members.

    These raftify-py settings are accepted but have no effect:

    - `save_compacted_logs`, `compacted_log_dir` and `compacted_log_size_threshold`. Use `trailing_entries`.
    - `lmdb_map_size`. The map is large and sparse; use `disk_quota` to limit it.
    - `restore_wal_from` and `restore_wal_snapshot_from`. A node always resumes from the data in its directory.
    """

    def __init__(
        self,
        raft_config: RaftConfig | None = None,
        log_dir: str | os.PathLike[str] = "./logs",
        save_compacted_logs: bool = False,
        compacted_log_dir: str | os.PathLike[str] | None = None,
        compacted_log_size_threshold: int | None = None,
        snapshot_interval: Duration | None = None,
        tick_interval: Duration = 0.1,
        lmdb_map_size: int | None = None,
        cluster_id: str | int = "default",
        terminate_on_remove: bool = False,
        conf_change_request_timeout: Duration = 30.0,
        *,
        initial_peers: Peers | Mapping[int, str] | None = None,
        restore_wal_from: object = None,
        restore_wal_snapshot_from: object = None,
        bootstrap_from_snapshot: object = None,
        listen_addr: str | None = None,
        request_timeout: Duration = 5.0,
        max_proposal_size: Size = DEFAULT_MAX_PROPOSAL_BYTES,
        max_pending_proposals: int | None = None,
        max_pending_bytes: Size | None = None,
        max_inflight_bytes: Size | None = None,
        max_unapplied_entries: int | None = None,
        snapshot_entries: int = 100_000,
        snapshot_bytes: Size = 64 << 20,
        trailing_entries: int = 1_000_000_000,
        log_engine: str = "segment",
        disk_quota: Size | None = None,
        state_quota: Size | None = None,
        enforce_state_quota: bool = True,
        hung_write: Duration | None = None,
        on_apply_error: str = "reply",
        verify_results: bool = False,
        accept_older_copy: bool = False,
        tls: TlsConfig | None = None,
        hung_program: Duration | None = None,
        replace_lost_voters: Duration | None = None,
        shutdown_snapshot_timeout: Duration = 20.0,
        verify_interval: Duration = 1.0,
        log_cache_size: Size | None = None,
        drain_timeout: Duration | None = None,
        max_reply_bytes: Size | None = None,
        max_buffer_bytes: Size | None = None,
        disk_reserve: Size | None = None,
        changed_code: str = _REFUSE_BY_DEFAULT,
        accept_code: str | None = None,
        secret: Credential | None = None,
        secret_file: str | os.PathLike[str] | None = None,
        insecure: bool | None = None,
    ) -> None:
        self.secret = secret = hidden("secret", secret)  # also for tracebacks that list variables
        self.secret_file = secret_file
        self.insecure = insecure
        if raft_config is not None and not isinstance(raft_config, RaftConfig):
            raise invalid("raft_config", raft_config, "must be a RaftConfig")
        self.tls = checked_tls(tls)
        self.raft_config = raft_config or RaftConfig()
        self.log_dir = os.fspath(checked("log_dir", "path", _or_default("log_dir", log_dir)))
        self.save_compacted_logs = save_compacted_logs
        self.compacted_log_dir = compacted_log_dir
        self.compacted_log_size_threshold = compacted_log_size_threshold
        self.snapshot_interval: float | None = _or_default("snapshot_interval", snapshot_interval)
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
        self.max_proposal_size: int = _bytes("max_proposal_size", max_proposal_size)
        self.max_pending_proposals = max_pending_proposals
        self.max_pending_bytes: int | None = _bytes("max_pending_bytes", max_pending_bytes)
        self.max_reply_bytes: int | None = _bytes("max_reply_bytes", max_reply_bytes)
        self.max_buffer_bytes: int | None = _bytes("max_buffer_bytes", max_buffer_bytes)
        self.max_inflight_bytes: int | None = _bytes("max_inflight_bytes", max_inflight_bytes)
        self.max_unapplied_entries = max_unapplied_entries
        self.snapshot_entries = snapshot_entries
        self.snapshot_bytes: int = _bytes("snapshot_bytes", snapshot_bytes)
        self.trailing_entries = trailing_entries
        self.log_cache_size: int | None = _bytes("log_cache_size", log_cache_size)
        self.log_engine = log_engine
        self.disk_quota: int | None = _bytes("disk_quota", disk_quota)
        self.disk_reserve: int | None = _bytes("disk_reserve", disk_reserve)
        self.state_quota: int | None = _bytes("state_quota", state_quota)
        self.enforce_state_quota = enforce_state_quota
        self.drain_timeout: float | None = _or_default("drain_timeout", drain_timeout)
        self.hung_write: float | None = _or_default("hung_write", hung_write)
        self.hung_program: float | None = _or_default("hung_program", hung_program)
        self.replace_lost_voters: float | None = _or_default("replace_lost_voters", replace_lost_voters)
        self.shutdown_snapshot_timeout: float = _or_default("shutdown_snapshot_timeout", shutdown_snapshot_timeout)
        self.on_apply_error: str = _or_default("on_apply_error", on_apply_error)
        self.changed_code: str = _or_default("changed_code", changed_code)
        self.accept_code = accept_code
        self.verify_results = verify_results
        self.verify_interval: float = _or_default("verify_interval", verify_interval)
        self.accept_older_copy = accept_older_copy
        if bootstrap_from_snapshot is not None:
            raise invalid(
                "bootstrap_from_snapshot",
                bootstrap_from_snapshot,
                "is not supported; load the data by proposing commands, or join an existing cluster",
            )
        if save_compacted_logs:
            _log.warning(
                "Config: save_compacted_logs has no effect; use trailing_entries to keep log entries from before a "
                "snapshot"
            )
        self.validate()

    def validate(self) -> None:
        """Validates the current settings, and raises `InvalidConfig` if one is invalid."""
        if self.on_apply_error not in APPLY_ERROR_POLICIES:
            raise invalid("on_apply_error", self.on_apply_error, f"must be one of {', '.join(APPLY_ERROR_POLICIES)}")
        if self.changed_code not in _CHANGED_CODE_POLICIES:
            raise invalid("changed_code", self.changed_code, f"must be one of {', '.join(_CHANGED_CODE_POLICIES)}")
        if self.accept_code is not None and not re.fullmatch(
            f"(({DOWNTIME_PREFIX})?[0-9a-f]{{12}})?", checked("accept_code", "text", self.accept_code)
        ):
            raise invalid("accept_code", self.accept_code, "must be the hash of 12 characters from the node's error")
        for name in _DURATIONS:
            if (value := _or_default(name, getattr(self, name))) is not None:
                setattr(self, name, checked(name, "seconds", value))
        for name in _SIZES:
            setattr(self, name, _bytes(name, getattr(self, name)))
        self.to_native()
        if self.replace_lost_voters is not None:
            least = round(_MIN_SILENT_ELECTIONS * _election_timeout(self), 6)
            if self.replace_lost_voters < least:
                raise invalid(
                    "replace_lost_voters",
                    self.replace_lost_voters,
                    "is too short: a voter that is only restarting would be removed permanently; use at least "
                    f"{least:g} (600 is recommended)",
                )

    def settings(self) -> dict[str, Any]:
        """Returns the settings that were given, under the engine's names for them. It leaves out `secret`."""
        given = {
            name: checked(name, kind, getattr(self, name))
            for name, kind in _SETTINGS.items()
            if getattr(self, name) is not None
        }
        credentials = credentials_of(self).settings()
        credentials.pop("secret", None)
        return {**given, **credentials, **self.raft_config.settings(self.tick_interval)}

    def changes_to(self, other: Config) -> dict[str, str]:
        """Returns the settings that differ in `other`, formatted for the engine. Raises `InvalidConfig` if one of them
        cannot be changed while a node runs.
        """
        if not isinstance(other, Config):
            raise invalid("cfg", other, "must be a Config")
        other.validate()
        before, after = engine_settings(self), engine_settings(other)
        changed = [name for name in {**before, **after} if before.get(name) != after.get(name)]
        changed += [name for name in _PYTHON_ONLY_SETTINGS if getattr(self, name) != getattr(other, name)]
        for name in changed:
            if name not in _CHANGEABLE:
                raise invalid(
                    name,
                    after.get(name, getattr(other, name, None)),
                    "cannot take effect while the node is running; restart the node. Settings that can change at "
                    f"runtime: {', '.join(_CHANGEABLE)}",
                )
        return {name: as_text(after.get(name, _or_default(name, None) or 0)) for name in changed}

    def to_native(self) -> NativeConfig:
        """Returns the settings as a native configuration object, for internal use. Raises `InvalidConfig` if they are
        invalid.
        """
        return NativeConfig(engine_settings(self))

    def __repr__(self) -> str:
        settings = ", ".join(f"{name}={value!r}" for name, value in self.__dict__.items())
        return without_credentials(f"Config({settings})")

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, hidden(name, value) if name == "secret" else value)

    def __eq__(self, other: object) -> bool:
        return self.__dict__ == other.__dict__ if isinstance(other, Config) else NotImplemented

    __hash__ = None  # type: ignore[assignment]

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Gives an older release's pickle the defaults of the settings that were added since."""
        vars(self).update(vars(Config()) | state)

    @classmethod
    def from_dict(cls, settings: Mapping[str, Any]) -> Config:
        """Creates a `Config` from plain data, such as a parsed file.

        The keys are the names of the settings. Put `RaftConfig` settings under `raft` or `raft_config`, and
        `TlsConfig` settings under `tls`.

        Raises:
            InvalidConfig: A name is unknown, or a value is invalid.
        """
        values = _known("", settings, Config)
        if (raft := values.pop("raft", None)) is not None:
            if not isinstance(raft, Mapping):
                raise invalid("raft", raft, "must be a table of RaftConfig settings")
            if "raft_config" in values:
                _log.warning("raft_config has no effect beside raft; move its settings to the table [raft]")
            values["raft_config"] = raft
        if isinstance(raft := values.get("raft_config"), Mapping):
            values["raft_config"] = RaftConfig(**_known("raft.", raft, RaftConfig))
        if isinstance(values.get("tls"), Mapping):
            values["tls"] = TlsConfig.from_dict(values["tls"])
        if isinstance(peers := values.get("initial_peers"), Mapping):
            values["initial_peers"] = members = {}
            for key, peer in peers.items():
                if (node_id := _node_id(key)) in members:
                    _log.warning("initial_peers: node %d is listed twice, and the last one counts; remove one", node_id)
                members[node_id] = _peer(key, peer)
        return cls(**values)

    @classmethod
    def from_toml(cls, path: str | os.PathLike[str]) -> Config:
        """Creates a `Config` from a TOML file.

        Settings go at the top level, except that `[raft]` holds the `RaftConfig`, and `[tls]` the `TlsConfig`.
        `[initial_peers]` maps ids to addresses: `1 = "host:port"`, or `1 = {addr = "host:port", role = "learner"}`.

        Raises:
            InvalidConfig: The file is not valid TOML, or a setting is invalid.
            OSError: The file cannot be read.
        """
        return cls.from_dict(read_toml(path))


def credentials_of(config: Config) -> Credentials:
    return Credentials.of(config.tls, secret=config.secret, secret_file=config.secret_file, insecure=config.insecure)


def engine_settings(config: Config) -> dict[str, Any]:
    """Like `Config.settings`, with the secret."""
    settings = config.settings()
    return settings if config.secret is None else {**settings, "secret": config.secret}


def _election_timeout(config: Config) -> float:
    settings = config.settings()
    ticks = settings.get("election_tick", _DEFAULT_ELECTION_TICKS)
    return float(settings.get("election_timeout", ticks * config.tick_interval))


def hung_program_of(config: Config) -> float:
    """Returns `hung_program`, or the engine's default for it."""
    if config.hung_program is not None:
        return config.hung_program

    raft, default_tick = config.raft_config, _or_default("tick_interval", None)
    counts = (raft.election_tick, raft.heartbeat_tick, raft.min_election_tick, raft.max_election_tick)
    is_in_ticks = any(counts) or config.tick_interval != default_tick
    least = 0.0 if is_in_ticks else _DEFAULT_ELECTION_TICKS * float(default_tick)
    ticks = math.ceil(round(_election_timeout(config) / config.tick_interval, 6))
    return 3 * max(ticks * config.tick_interval, least)


def read_toml(path: str | os.PathLike[str]) -> dict[str, Any]:
    """Returns the contents of a TOML file. Raises `InvalidConfig` if it is not valid TOML."""
    check_not_key_text("the path of the TOML file", str(path))
    try:
        with open(path, "rb") as file:
            # Some editors add a byte order mark.
            text = file.read().decode("utf-8-sig")
        settings = tomllib.loads(text)
    except UnicodeDecodeError as error:
        problem = f"the file must be saved as UTF-8: {error}"
    except tomllib.TOMLDecodeError as error:
        problem = f"invalid TOML: {error}{_lookalike_hint(text, error)}"
    else:
        return settings
    # Those errors hold the whole file, which may contain the secret, so neither becomes the cause of this one.
    raise InvalidConfig(f"{os.fspath(path)}: {problem}")


#: The settings that are passed to the engine unchanged, with the kind of value that each takes. A setting that is None
#: is not passed, so the engine's default applies.
_SETTINGS: Final = kinds_of(Config, without=(*_NESTED_SETTINGS, *_LEGACY_SETTINGS, *_PYTHON_ONLY_SETTINGS))
_PARAMETERS: Final = inspect.signature(Config).parameters
#: The settings that take a duration. `Config.validate` converts them to seconds.
_DURATIONS: Final = [
    name for name, kind in kinds_of(Config, without=(*_NESTED_SETTINGS, *_LEGACY_SETTINGS)).items() if kind == "seconds"
]
#: The settings that take a size. `Config.validate` converts them to bytes.
_SIZES: Final = [name for name, kind in _SETTINGS.items() if kind == "bytes"]


def _bytes(name: str, value: Size | None) -> Any:
    return None if value is None else checked(name, "bytes", value)


def _or_default(name: str, value: Any) -> Any:
    """Returns the value, or the default of the parameter if the value is None. For settings whose
    default is None, the library knows the default."""
    return _PARAMETERS[name].default if value is None else value


def _known(table: str, settings: Mapping[str, Any], taken_by: type) -> dict[str, Any]:
    """Returns the settings as a dict. Raises `InvalidConfig` if the class does not accept one of their names."""
    if not isinstance(settings, Mapping):
        raise InvalidConfig(f"settings must be a mapping, not {settings!r}", value=settings)
    names = [*inspect.signature(taken_by).parameters, *([] if table else ["raft"])]
    for name in settings:
        if name not in names:
            raise InvalidConfig(
                f"{table}{name}: {remedy(table, str(name), names)}",
                field=f"{table}{name}",
                value=settings[name],
            )
        # `Config` has its own messages for these two.
        if name in (*_LEGACY_SETTINGS, *LEGACY_OPTIONS) and name not in (
            "save_compacted_logs",
            "bootstrap_from_snapshot",
        ):
            _log.warning("%s%s is a setting of raftify-py that has no effect; remove it", table, name)
    return dict(settings)


def remedy(table: str, name: str, names: list[str]) -> str:
    """Returns advice for a setting name that is unknown in its table."""
    if name in ("peers", "nodes", "members"):
        return "the addresses of the initial members belong in the table [initial_peers]"
    if name in ("token", "token_file"):
        return TOKEN_ADVICE
    if name == "serve":
        return "only raftify_cli serve reads the table [serve]; remove it, or use a separate file"
    if name in ("id", "node_id"):
        return "pass the node's id to serve with --id, or to run with node_id; serve also reads id in the table [raft]"
    plain = name.lower().replace("-", "_")
    if (where := table_of(plain)) is not None and where != (f"[{table.rstrip('.')}]" if table else ""):
        plain = plain.removeprefix("tls_")
        place = f"in the table {where}" if where else "at the top level, before any table"
        return f"this setting belongs {place}{f' as {plain}' if plain != name else ''}"
    if alike := difflib.get_close_matches(plain, names, 1):
        return f"unknown setting; did you mean {table}{alike[0]}?"
    return "unknown setting; look up its name in the settings reference"


def table_of(name: str) -> str | None:
    """Returns the table of a TOML file that takes this setting, "" for the top level, or None if there is none."""
    tls = inspect.signature(TlsConfig).parameters
    tables = {
        "": _PARAMETERS,
        "[raft]": inspect.signature(RaftConfig).parameters,
        "[tls]": (*tls, *(f"tls_{one}" for one in tls)),
        "[serve]": _SERVE_OPTIONS,
        "[serve.sql_setting]": (*SQL_DURATIONS, *SQL_SIZES, "skip_schema_check"),
    }
    return next((table for table, known in tables.items() if name in known), None)


def _node_id(key: object) -> int:
    """Parses a member's id. In plain data such as TOML, keys are strings."""
    try:
        return int(key)  # type: ignore[call-overload,no-any-return]
    except TypeError, ValueError:
        # In TOML, every line after a table header belongs to that table.
        if table_of(str(key)) is not None:
            field = f"initial_peers.{key}"
            raise InvalidConfig(f"{field}: {remedy('initial_peers.', str(key), [])}", field=field) from None
        raise invalid("initial_peers", key, "is not a valid node id; use an integer of at least 1") from None


def _peer(key: object, given: object) -> Any:
    """Returns a member from plain data: its address, or a `Peer` for a table with address and role."""
    if not isinstance(given, Mapping):
        return given
    for name in given:
        if name not in ("addr", "role"):
            shown = without_credentials(f"initial_peers.{key}: {name!r}")
            _log.warning("%s has no effect; a member has only addr and role", shown)
    try:
        return Peer(given["addr"], InitialRole.from_str(given.get("role", "voter")))
    except (KeyError, ValueError) as error:
        reason = "addr is missing" if isinstance(error, KeyError) else str(error)
        raise invalid(f"initial_peers.{key}", dict(given), f"is not a valid member: {reason}") from None


def _lookalike_hint(text: str, error: Exception) -> str:
    """Names the character at the position of a syntax error, if an editor would hide it or show it like another."""
    if position := re.search(r"line (\d+), column (\d+)", str(error)):
        line, column = map(int, position.groups())
        found = text.split("\n")[line - 1][column - 1 : column]
        if not found.isascii():
            return f"; retype the character U+{ord(found):04X} ({unicodedata.name(found, 'unnamed').lower()}) in ASCII"
    return ""
