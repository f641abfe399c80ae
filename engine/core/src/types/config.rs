//! A node's settings: names, defaults and ranges. They are validated together before the node starts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::NodeId;
use super::credentials::{Credentials, Hidden};
use super::disk::{DiskRoom, Room};
use super::error::{Error, Result};
use super::key_text;
use super::machine_version::{self, MachineVersion, PREPARE_FORMAT, SWITCH_FORMAT};
use super::prepare::PrepareMode;
use super::request::has_prefix;
use super::status::ShareStatus;
use super::timing::{
    DEFAULT_ELECTION_TICKS, DEFAULT_ELECTION_TIMEOUT, DEFAULT_HEARTBEAT_TICKS, DEFAULT_TICK, GivenTiming,
    MAX_ELECTION_TICKS, MIN_TICK,
};

/// The default of `max_proposal_size`: payloads of up to 16 MiB are accepted.
pub const DEFAULT_MAX_PROPOSAL_SIZE: u64 = 16 << 20;

/// The default of `trailing_entries`, which leaves only the limit on their size.
pub(crate) const DEFAULT_TRAILING_ENTRIES: u64 = 1_000_000_000;

/// The default of `max_cached_result_bytes`.
pub(crate) const DEFAULT_MAX_CACHED_RESULT_BYTES: u64 = 16 << 20;

/// The maximum length of a language name, in characters.
const MAX_LANGUAGE: usize = 64;
/// The maximum size of a code fingerprint or report. A fingerprint must fit in the handshake.
pub(crate) const MAX_CODE_BYTES: usize = 16 << 10;
/// The settings that the state machine changes at run time. They are not offered to operators.
const SET_BY_MACHINE: [&str; 16] = [
    "activate_format",
    "enforce_derived_quotas",
    "leader_job",
    "machine_paused",
    "machine_progress",
    "prepare_command_size",
    "prepare_room",
    "snapshot_overhead",
    "store_disk_room",
    "code_error",
    "code_notice",
    "store_notice",
    "store_alarm",
    "shares",
    "switch_blocker",
    "switch_checked_index",
];

/// The storage engine for the log of a new directory. An existing directory keeps the engine that it was
/// created with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogEngine {
    /// A B+tree in one file. Each commit costs one flush, which writes some pages in several
    /// places.
    Lmdb,
    /// Recycled segments of checksummed frames. Each commit costs one flush.
    #[default]
    Segment,
}

/// The paths of the TLS certificates. If all fields are empty, there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// PEM file with this side's certificate, followed by the intermediate certificates up to the
    /// CA.
    pub cert: PathBuf,
    /// PEM file with the private key of that certificate, not encrypted.
    pub key: PathBuf,
    /// PEM file with the CAs that are trusted, for the certificates of nodes and of clients.
    pub ca: PathBuf,
    /// The name that the certificate of a dialled node must contain. If empty, it is the host that
    /// is dialled.
    pub server_name: String,
    /// Whether certificates without a role are rejected. Otherwise they may have all rights (S32, roles).
    pub require_role: bool,
    /// The roles of SPIFFE IDs, as `ID=ROLE` separated by commas. If there are any, every certificate needs a role.
    pub roles: String,
}

impl TlsFiles {
    pub fn is_empty(&self) -> bool {
        *self == TlsFiles::default()
    }

    /// The fields with their paths, in the order in which they are checked.
    pub fn all(&self) -> [(&'static str, &Path); 3] {
        [("tls_cert", &self.cert), ("tls_key", &self.key), ("tls_ca", &self.ca)]
    }

    /// Checks that no field holds the text of a key.
    pub fn check_key_text(&self) -> Result<()> {
        self.all().into_iter().try_for_each(|(field, path)| no_key_text(field, &path.to_string_lossy()))?;
        no_key_text("tls_server_name", &self.server_name)?;
        no_key_text("tls_roles", &self.roles)
    }
}

/// Rejects the text of a key, a secret or a token. As a name or a path, it would appear in errors and logs.
fn no_key_text(field: &str, value: &str) -> Result<()> {
    key_text::reason_to_hide(value).map_or(Ok(()), |reason| Err(Error::config(field, reason)))
}

/// Declares [`Config`]. Each row is `name: type = default, parser;`. A field without a parser cannot be set by name.
macro_rules! settings {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr $(, $parse:path)?;)*) => {
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl Default for Config {
            fn default() -> Self {
                Config { $($name: $default,)* }
            }
        }

        impl Config {
            fn set_field(&mut self, name: &str, value: &str) -> Result<()> {
                match name {
                    $($(stringify!($name) => self.$name = $parse(name, value)?,)?)*
                    _ => return Err(Error::config(name, "unknown setting")),
                }
                Ok(())
            }
        }
    };
}

settings! {
    /// The parent of the node's directory `node-<id>`.
    log_dir: PathBuf = PathBuf::from("./logs"), text;
    /// The name of the cluster. It is part of the bootstrap digest, so initial members with different names
    /// reject each other, with an error that quotes both names.
    cluster_id: String = "default".into(), text;
    /// The initial members that start as learners: they receive the log but do not vote. They are also part
    /// of the bootstrap digest. Ignored on a node that does not bootstrap a cluster.
    initial_learners: BTreeSet<NodeId> = BTreeSet::new(), ids;
    /// The address to listen on. If empty, it is `raft_addr`, the address that the other nodes
    /// dial.
    listen_addr: String = String::new(), text;
    /// The certificates for all connections, with members and with clients. If empty, `credentials` apply.
    tls: TlsFiles = TlsFiles::default();
    credentials: Credentials = Credentials::default();
    /// The length of one tick.
    tick_interval: Duration = DEFAULT_TICK, seconds;
    /// Ticks without a leader before an election starts: at least 2, and above `heartbeat_tick`.
    /// The election timeout is drawn from `min_election_tick..max_election_tick`. Where these are
    /// 0, the range is `election_tick..2 * election_tick`.
    election_tick: u64 = DEFAULT_ELECTION_TICKS, number;
    min_election_tick: u64 = 0, number;
    max_election_tick: u64 = 0, number;
    heartbeat_tick: u64 = DEFAULT_HEARTBEAT_TICKS, number;
    /// What [`Config::set`] derives the tick and the counts above from. Not a public setting.
    #[doc(hidden)]
    given_timing: GivenTiming = GivenTiming::default();
    /// The maximum bytes of entries in one append message.
    max_size_per_msg: u64 = 1 << 20, number;
    max_inflight_msgs: u64 = 256, number;
    /// The maximum bytes of append messages in flight to one peer (S18, bounded send queues).
    max_inflight_bytes: u64 = 64 << 20, number;
    /// The maximum bytes proposed on this node and not yet committed. Above this, proposals fail with
    /// `Overloaded`.
    max_uncommitted_size: u64 = 256 << 20, number;
    max_committed_size_per_ready: u64 = 16 << 20, number;
    check_quorum: bool = true, boolean;
    pre_vote: bool = true, boolean;
    priority: i64 = 0, integer;
    /// The default deadline of a call.
    request_timeout: Duration = Duration::from_secs(5), seconds;
    /// The default deadline of a membership change.
    conf_change_request_timeout: Duration = Duration::from_secs(30), seconds;
    /// How long a leader waits for the open transaction before a planned transfer or stop (S36, transactions).
    drain_timeout: Duration = Duration::from_secs(5), seconds;
    max_proposal_size: u64 = DEFAULT_MAX_PROPOSAL_SIZE, number;
    /// The limits that the largest proposal must fit in, if they were set by name. [`Config::set`] raises the others
    /// to `max_proposal_size`. Not a public setting.
    #[doc(hidden)]
    explicit_limits: BTreeSet<&'static str> = BTreeSet::new();
    /// The maximum number of pending proposals and reads on this node. Above this, they fail with
    /// `Overloaded`.
    max_pending_proposals: u64 = 100_000, number;
    /// The maximum total size of pending proposals and reads, in bytes.
    max_pending_bytes: u64 = 256 << 20, number;
    /// The maximum total size of the results that clients have not read yet, in bytes. One more result may exceed it.
    max_reply_bytes: u64 = 256 << 20, number;
    /// The maximum total size of all requests and results that this node holds, in bytes (S37, byte budget). `None`
    /// means the sum of the limits of its shares.
    max_buffer_bytes: Option<u64> = None, optional_number;
    /// The maximum total size of the results that sessions keep for retries, in bytes.
    max_cached_result_bytes: u64 = DEFAULT_MAX_CACHED_RESULT_BYTES, number;
    /// The maximum number of committed entries that this node has not applied yet. Above this, proposals fail
    /// with `Overloaded` (S14, two applied cursors).
    max_unapplied_entries: u64 = 1_000_000, number;
    /// A snapshot is taken after at most this many entries; 0 means never by count. Each member
    /// takes its snapshots at different indexes, so that they do not all take one at the same time.
    snapshot_entries: u64 = 100_000, number;
    /// A snapshot is taken after this many bytes of entries; 0 means never by size. A member may wait once
    /// for up to twice as many bytes, to stagger its snapshots against the others'.
    snapshot_bytes: u64 = 64 << 20, number;
    /// A snapshot is taken after at most this time, if anything was applied. Each member takes its
    /// snapshots at different moments.
    snapshot_interval: Option<Duration> = None, optional_seconds;
    /// The number of entries kept before the newest snapshot, for lagging followers. Their size is limited to
    /// `snapshot_bytes` or 64 MiB, whichever is larger. If they reach back to the previous snapshot, its file
    /// is kept too, as a fallback in case the newest one is corrupt (S6, snapshot before log).
    trailing_entries: u64 = DEFAULT_TRAILING_ENTRIES, number;
    /// The bytes of applied entries that stay in memory. A follower that lags further gets its entries from disk.
    log_cache_size: u64 = 64 << 20, number;
    log_engine: LogEngine = LogEngine::default(), log_engine;
    /// The maximum size of the log on disk, in bytes. `None` means no limit.
    disk_quota: Option<u64> = None, optional_number;
    /// The bytes of free disk space that commands which add data must leave, besides room for the next snapshot. At most
    /// a quarter of the disk counts (S38, disk space).
    disk_reserve: u64 = 32 << 20, number;
    /// The bytes by which a snapshot is larger than the size that the state machine reports.
    snapshot_overhead: u64 = 0, number;
    /// Limits the node's room to the disk space that the state machine has for applying.
    store_disk_room: Option<DiskRoom> = None, disk_room;
    /// A write that takes longer than this counts as hung (S4, hung disk). 0 means twice
    /// [`Config::work_timeout`].
    hung_write: Duration = Duration::ZERO, seconds;
    /// An application that accepts no work from its node for longer than this counts as hung, and a leader
    /// then transfers leadership. 0 means three times [`Config::work_timeout`].
    hung_program: Duration = Duration::ZERO, seconds;
    /// Whether the node stops when an entry of the log removes it.
    terminate_on_remove: bool = false, boolean;
    /// Whether the node starts even if its directory was rolled back (S21, older copies). Use it for a single
    /// start, and only if the cluster has no majority without such members. Entries that the newest directory
    /// lacks are lost.
    accept_older_copy: bool = false, boolean;
    /// The state machine versions that the application supports, oldest first. Empty if it has only ever had
    /// one (S22, versions).
    versions: Vec<MachineVersion> = Vec::new(), machine_version::parse;
    /// Whether the next version is activated automatically once every member supports it.
    activate_versions: bool = false, boolean;
    /// The last of `versions`, if it needs the same bytes on every node; otherwise 0 (S35, switch).
    switch_version: u32 = 0, small_number;
    /// Why the state machine is not ready for that version, and what to do about it.
    switch_blocker: Option<String> = None, code_text;
    /// The latest request for which the state machine has checked that it is ready. `None` if it makes no checks.
    switch_checked_index: Option<u64> = None, number_or_empty;
    /// The newest library format that the state machine supports (S24, library format).
    format: u32 = 1, format_number;
    /// The newest library format that the state machine wants activated, at most `format`. 0 means `format`.
    requested_format: u32 = 0, small_number;
    /// Whether this node may raise the library format of an existing cluster. A state machine can keep
    /// this off until it has recognised the log as its own.
    activate_format: bool = true, boolean;
    /// Whether the state machine is paused, for example for a snapshot. Clients then use another member.
    machine_paused: bool = false, boolean;
    /// Whether the application runs a job that a change of leader would cancel (S42, choice of leader).
    leader_job: bool = false, boolean;
    /// The last index that the state machine has reported from within a long batch (S39, admission).
    machine_progress: u64 = 0, number;
    /// Clients may not propose commands that start with these bytes. Empty if none are reserved.
    reserved_prefix: Vec<u8> = Vec::new(), hex;
    /// A client needs the admin role for commands and queries that start with these bytes (S32, roles). Empty if it
    /// needs that for none.
    admin_prefix: Vec<u8> = Vec::new(), hex;
    /// Commands that start with one of these renew leases, and never wait behind others (S39, admission).
    renewal_prefixes: Vec<Vec<u8>> = Vec::new(), hex_list;
    /// When the leader's state machine judges commands before they are logged (S27, prepare step).
    prepare: PrepareMode = PrepareMode::Never, prepare_mode;
    /// With [`PrepareMode::Quota`], commands of at least this many bytes are judged below the quota too.
    prepare_command_size: Option<u64> = None, optional_number;
    /// The bytes left below a limit that the state machine enforces itself. With [`PrepareMode::Quota`], commands are
    /// judged whenever they might not fit.
    prepare_room: Option<u64> = None, number_or_empty;
    /// The size of state, in bytes, that this member can hold; 0 means no limit (S28, state quota).
    state_quota: u64 = 0, number;
    /// Whether commands are rejected at `state_quota`. Otherwise it is only reported.
    enforce_state_quota: bool = true, boolean;
    /// Whether `state_quota` is a derived default. It is then enforced only while this member is a voter,
    /// and only by a leader that has `enforce_derived_quotas`.
    state_quota_is_derived: bool = false, boolean;
    /// The state machine sets this once it can detect which commands add nothing to the state.
    enforce_derived_quotas: bool = false, boolean;
    /// Whether the application's state machine answers queries.
    answers_queries: bool = false, boolean;
    /// The state machine's language runtime, including the version that its results may depend on, such as
    /// "Python 3.12". Empty if the application does not declare it.
    language: String = String::new(), language;
    /// What the state machine is, such as "SqliteStore". Peers that announce another kind are rejected.
    store_kind: String = String::new(), code;
    /// An opaque fingerprint of the state machine's code, or empty (S29, changed code).
    code: String = String::new(), code;
    /// The last index that different code may have applied. Peers get these entries as a snapshot, if there is
    /// one.
    code_changed_at: u64 = 0, number;
    /// The last index at which the state machine checks its replay, and may stop the node (S47, checked replay).
    code_checked_at: u64 = 0, number;
    /// Identifies the application's release, or is 0 (S48, canary).
    code_id: u64 = 0, number;
    /// Identifies the code of a state machine without a `code_id`, for its doubtful rejections (S17, divergence).
    store_code_id: u64 = 0, number;
    /// A sentence that names the edits since the node's previous release, for the error of a canary.
    code_edits: String = String::new(), code;
    /// Whether the node is held back if its state differs from that of a majority on an earlier release.
    canary: bool = false, boolean;
    /// What the application has found out about changed code, for the status: an error, and a notice.
    code_error: Option<String> = None, code_text;
    code_notice: Option<String> = None, code_text;
    /// Anything else that the state machine wants an operator to see in the status.
    store_notice: Option<String> = None, code_text;
    /// Like `store_notice`, for a problem that makes the cluster unhealthy although the node itself works.
    store_alarm: Option<String> = None, code_text;
    /// The application's own shares of memory and disk, for the status.
    shares: Vec<ShareStatus> = Vec::new(), shares;
    /// The maximum number of outstanding batches for the state machine; the next two fields limit the size of
    /// each. Not a public setting: the simulator makes them small.
    #[doc(hidden)]
    machine_batches: u64 = 3;
    #[doc(hidden)]
    machine_batch_entries: u64 = 4096;
    #[doc(hidden)]
    machine_batch_bytes: u64 = 1 << 20;
    /// The bytes of log that are kept on disk before a snapshot for lagging followers. Not a public setting.
    #[doc(hidden)]
    tail_bytes: u64 = 64 << 20;
    /// Whether nodes also compare the bytes that `apply` returned, not only whether it raised (S17,
    /// divergence). Only the value on the node that bootstraps the cluster matters, because the first log
    /// entry fixes it.
    verify_results: bool = false, boolean;
    /// The minimum time between the starts of two background comparisons of the members' states. 0 means that
    /// they are compared only on request (S25, state digests).
    verify_interval: Duration = Duration::from_secs(1), seconds;
    /// Identifies how the state machine hashes its state; 0 if it does not.
    digest_version: u32 = 0, small_number;
    /// Whether this node can take part in a repair, which needs snapshots (S26, repair). Not a public setting.
    #[doc(hidden)]
    repairs: bool = true;
    /// The number of indexes after which the result digest is reset. It must be the same on all nodes. For
    /// tests.
    #[doc(hidden)]
    outcomes_window: u64 = 8192;
    /// The maximum number of open client sessions. It must be the same on all nodes. For tests.
    #[doc(hidden)]
    max_sessions: u64 = 4096;
    /// How long fresh initial voters wait for the initial learners before they bootstrap a cluster
    /// without them. A learner may hold the data of an existing cluster (S11, cluster bootstrap). It is 10 s
    /// because an application's containers start seconds apart, and an unresponsive name server times out
    /// after 5 s. Not a public setting: the simulator shortens it.
    #[doc(hidden)]
    founding_wait: Duration = Duration::from_secs(10);
    /// Whether a new cluster waits for all its initial voters, however long that takes. For tests, which turn it off to
    /// get voters that miss the bootstrap, like the ones that fail just after they have answered.
    #[doc(hidden)]
    awaits_all_voters: bool = true;
    /// How often a leader records in the log what members have acknowledged, if that has advanced (S21, older
    /// copies). For tests.
    #[doc(hidden)]
    roll_call_interval: Duration = Duration::from_secs(60);
}

/// The settings that may change while a node runs, because nothing is derived from them at startup.
const CHANGEABLE: [&str; 7] = [
    "request_timeout",
    "conf_change_request_timeout",
    "snapshot_entries",
    "snapshot_bytes",
    "snapshot_interval",
    "trailing_entries",
    "verify_interval",
];

fn number(name: &str, value: &str) -> Result<u64> {
    value.parse().map_err(|_| Error::config(name, format!("{value:?} is not a non-negative integer")))
}

fn text<T: From<String>>(_name: &str, value: &str) -> Result<T> {
    Ok(value.to_owned().into())
}

fn integer(name: &str, value: &str) -> Result<i64> {
    value.parse().map_err(|_| Error::config(name, format!("{value:?} is not an integer")))
}

fn number_or_empty(name: &str, value: &str) -> Result<Option<u64>> {
    (!value.is_empty()).then(|| number(name, value)).transpose()
}

/// Parses a number, where 0 means no limit.
fn optional_number(name: &str, value: &str) -> Result<Option<u64>> {
    Ok(Some(number(name, value)?).filter(|number| *number > 0))
}

/// Parses a duration, where 0 means never.
fn optional_seconds(name: &str, value: &str) -> Result<Option<Duration>> {
    Ok(Some(seconds(name, value)?).filter(|duration| !duration.is_zero()))
}

/// Parses the bytes for commands that add data, the bytes for those that free space, and the reason, separated by spaces.
fn disk_room(name: &str, value: &str) -> Result<Option<DiskRoom>> {
    let Some(text) = code_text(name, value)? else { return Ok(None) };
    let mut words = text.splitn(3, ' ');
    let mut next = || words.next().unwrap_or_default();
    let room = Room { for_growth: number(name, next())?, for_freeing: number(name, next())? };
    Ok(Some(DiskRoom { room, being_freed: 0, reason: next().into() }))
}

fn log_engine(name: &str, value: &str) -> Result<LogEngine> {
    match value {
        "lmdb" => Ok(LogEngine::Lmdb),
        "segment" => Ok(LogEngine::Segment),
        _ => Err(Error::config(name, format!("{value:?} is not a log engine; use \"lmdb\" or \"segment\""))),
    }
}

fn small_number(name: &str, value: &str) -> Result<u32> {
    u32::try_from(number(name, value)?).map_err(|_| Error::config(name, format!("{value} is above {}", u32::MAX)))
}

fn code(name: &str, value: &str) -> Result<String> {
    Ok(code_text(name, value)?.unwrap_or_default())
}

fn format_number(name: &str, value: &str) -> Result<u32> {
    let number = value.parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| Error::config(name, format!("{value:?} is not a library format; use an integer from 1")))
}

fn prepare_mode(name: &str, value: &str) -> Result<PrepareMode> {
    match value {
        "never" => Ok(PrepareMode::Never),
        "quota" => Ok(PrepareMode::Quota),
        "always" => Ok(PrepareMode::Always),
        _ => Err(Error::config(name, format!("{value:?} must be \"never\", \"quota\" or \"always\""))),
    }
}

fn hex(name: &str, value: &str) -> Result<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from((digit(pair.first()?)? << 4) | digit(pair.get(1)?)?).ok();
    let bytes: Option<Vec<u8>> = value.as_bytes().chunks(2).map(byte).collect();
    bytes.ok_or_else(|| Error::config(name, format!("{value:?} is not hexadecimal; use two digits per byte")))
}

fn hex_list(name: &str, value: &str) -> Result<Vec<Vec<u8>>> {
    value.split(',').filter(|item| !item.is_empty()).map(|item| hex(name, item)).collect()
}

fn boolean(name: &str, value: &str) -> Result<bool> {
    match value {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(Error::config(name, format!("{value:?} is neither true nor false"))),
    }
}

/// Parses node ids separated by commas. An empty text gives no ids.
fn ids(name: &str, value: &str) -> Result<BTreeSet<NodeId>> {
    let id = |text: &str| {
        let id = text.trim().parse().ok().filter(|id| *id > 0);
        id.ok_or_else(|| Error::config(name, format!("{text:?} is not a node id; use comma-separated ids above 0")))
    };
    if value.trim().is_empty() {
        return Ok(BTreeSet::new());
    }
    value.split(',').map(id).collect()
}

/// Sanitizes a language name from an application or a peer for display: one line of limited length.
pub(crate) fn language_name(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(MAX_LANGUAGE).collect()
}

fn language(name: &str, value: &str) -> Result<String> {
    let said = format!("{value:?} is not one line of at most {MAX_LANGUAGE} characters, such as \"Node.js 22\"");
    Some(language_name(value)).filter(|shown| shown == value).ok_or_else(|| Error::config(name, said))
}

fn code_text(name: &str, value: &str) -> Result<Option<String>> {
    if value.len() > MAX_CODE_BYTES {
        return Err(Error::config(name, format!("must be at most {MAX_CODE_BYTES} bytes, got {}", value.len())));
    }
    Ok((!value.is_empty()).then(|| value.to_owned()))
}

fn shares(name: &str, value: &str) -> Result<Vec<ShareStatus>> {
    let Some(text) = code_text(name, value)? else { return Ok(Vec::new()) };
    serde_json::from_str(&text).map_err(|error| {
        let form = r#"[{"resource": "memory" or "disk", "name", "limit", "used", "within"}]"#;
        Error::config(name, format!("{error}; use a JSON list of the form {form}"))
    })
}

pub fn seconds(name: &str, value: &str) -> Result<Duration> {
    value
        .parse::<f64>()
        .ok()
        .and_then(|s| Duration::try_from_secs_f64(s).ok())
        .ok_or_else(|| Error::config(name, format!("{value:?} is not a non-negative number of seconds")))
}

impl Config {
    /// Sets one field by its name. Times are in seconds. The C ABI sets fields only through this
    /// function, so a new setting needs no new C function.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        match name {
            "tls_cert" => self.tls.cert = value.into(),
            "tls_key" => self.tls.key = value.into(),
            "tls_ca" => self.tls.ca = value.into(),
            "tls_server_name" => self.tls.server_name = value.into(),
            "tls_require_role" => self.tls.require_role = boolean(name, value)?,
            "tls_roles" => self.tls.roles = value.into(),
            "secret" => self.credentials.secret.text = Some(Hidden(value.into())),
            "secret_file" => self.credentials.secret.file = Some(value.into()),
            "token" => self.credentials.token.text = Some(Hidden(value.into())),
            "token_file" => self.credentials.token.file = Some(value.into()),
            "insecure" => self.credentials.insecure = Some(boolean(name, value)?),
            "election_timeout" => self.given_timing.election_timeout = Some(seconds(name, value)?),
            "heartbeat_interval" => self.given_timing.heartbeat_interval = Some(seconds(name, value)?),
            _ => self.set_field(name, value)?,
        }
        self.derive_timing(name);
        for (limit, bytes) in [
            ("max_uncommitted_size", &mut self.max_uncommitted_size),
            ("max_pending_bytes", &mut self.max_pending_bytes),
            ("max_inflight_bytes", &mut self.max_inflight_bytes),
        ] {
            if name == limit {
                self.explicit_limits.insert(limit);
            } else if name == "max_proposal_size" && !self.explicit_limits.contains(limit) {
                *bytes = (*bytes).max(self.max_proposal_size);
            }
        }
        Ok(())
    }

    /// Converts the timing in seconds to ticks, after the setting `name` has changed.
    fn derive_timing(&mut self, name: &str) {
        let given = &mut self.given_timing;
        match name {
            "tick_interval" => given.tick_interval = Some(self.tick_interval),
            "election_tick" => given.election_tick = Some(self.election_tick),
            "heartbeat_tick" => given.heartbeat_tick = Some(self.heartbeat_tick),
            _ => {}
        }
        given.has_election_range = self.min_election_tick != 0 || self.max_election_tick != 0;
        if given.has_seconds() {
            self.tick_interval = given.tick();
            self.election_tick = given.election_ticks();
            self.heartbeat_tick = given.heartbeat_ticks();
        }
    }

    /// The size of the largest encoded call of a client.
    pub fn max_call_bytes(&self) -> u64 {
        self.max_proposal_size.saturating_add(1 << 20)
    }

    /// Whether only members may propose this command.
    ///
    /// `admin_prefix` may extend `reserved_prefix`. Those commands are then open to admins only if the prepare step
    /// sees each one, and can keep it out of the log.
    pub fn is_reserved(&self, command: &[u8]) -> bool {
        let is_for_admins = self.prepare == PrepareMode::Always && has_prefix(command, &self.admin_prefix);
        has_prefix(command, &self.reserved_prefix) && !is_for_admins
    }

    /// Sets one field of a running node. Rejects settings that are fixed at startup, and invalid values; the
    /// settings are then unchanged.
    pub fn change(&mut self, name: &str, value: &str) -> Result<()> {
        let mut changed = self.clone();
        changed.set(name, value)?;
        if !CHANGEABLE.contains(&name) && !SET_BY_MACHINE.contains(&name) {
            let shown = if matches!(name, "secret" | "token") { "the new one".into() } else { format!("{value:?}") };
            return Err(Error::config(
                name,
                format!(
                    "it cannot be changed while the node is running; restart the node with {shown}. These \
                     settings can be changed: {}",
                    CHANGEABLE.join(", ")
                ),
            ));
        }
        changed.timeouts()?;
        *self = changed;
        Ok(())
    }

    /// Checks all settings except `tls`, which the transport checks. The error names the field, the
    /// value, and the remedy.
    pub fn validate_without_tls(&self) -> Result<()> {
        let refuse = |field: &str, message: String| Err(Error::config(field, message));
        if self.log_dir.as_os_str().is_empty() {
            return refuse("log_dir", "it is empty; specify a directory, or . for the working directory".into());
        }
        no_key_text("log_dir", &self.log_dir.to_string_lossy())?;
        no_key_text("cluster_id", &self.cluster_id)?;
        no_key_text("listen_addr", &self.listen_addr)?;
        if self.tick_interval < MIN_TICK || self.tick_interval > Duration::from_secs(60) {
            return refuse("tick_interval", format!("{:?} is outside 1 ms to 60 s", self.tick_interval));
        }
        if self.prepare != PrepareMode::Never && self.format < PREPARE_FORMAT {
            return refuse("prepare", format!("it needs library format {PREPARE_FORMAT}; set \"format\" as well"));
        }
        let can_switch = self.versions.last().is_some_and(|version| version.number == self.switch_version)
            && self.prepare == PrepareMode::Always
            && self.format >= SWITCH_FORMAT;
        if self.switch_version != 0 && !can_switch {
            let needs = format!("prepare = always and library format {SWITCH_FORMAT}");
            return refuse("switch_version", format!("it must be the last of \"versions\", and needs {needs}"));
        }
        self.given_timing.validate()?;
        if self.heartbeat_tick == 0 {
            return refuse("heartbeat_tick", "0 means never; use 1 or more".into());
        }
        if self.election_tick <= self.heartbeat_tick {
            return refuse(
                "election_tick",
                format!(
                    "{} is not above heartbeat_tick ({}); use at least {}, or preferably ten times heartbeat_tick",
                    self.election_tick,
                    self.heartbeat_tick,
                    self.heartbeat_tick.saturating_add(1)
                ),
            );
        }
        if self.election_tick > MAX_ELECTION_TICKS || self.max_election_tick > 2_000_000 {
            return refuse("election_tick", format!("{} is above 1000000", self.election_tick));
        }
        let (low, high) = self.election_range();
        if low < self.election_tick {
            return refuse("min_election_tick", format!("{low} is below election_tick ({})", self.election_tick));
        }
        if low >= high {
            return refuse("max_election_tick", format!("{high} is not above min_election_tick ({low})"));
        }
        if self.max_size_per_msg == 0 {
            return refuse("max_size_per_msg", "0 would mean one entry per message; use 64 KiB or more".into());
        }
        if self.max_inflight_msgs == 0 || self.max_inflight_msgs > 1 << 20 {
            return refuse("max_inflight_msgs", format!("{} is outside 1 to 1048576", self.max_inflight_msgs));
        }
        if self.max_proposal_size == 0 || self.max_proposal_size > 1 << 30 {
            return refuse("max_proposal_size", format!("{} is outside 1 byte to 1 GiB", self.max_proposal_size));
        }
        for (name, value) in [
            ("max_uncommitted_size", self.max_uncommitted_size),
            ("max_pending_bytes", self.max_pending_bytes),
            ("max_inflight_bytes", self.max_inflight_bytes),
            ("max_buffer_bytes", self.max_buffer_bytes.unwrap_or(u64::MAX)),
        ] {
            if value < self.max_proposal_size {
                return refuse(
                    name,
                    format!(
                        "{value} is below max_proposal_size ({}), and the largest proposal must fit; raise it, or \
                         lower max_proposal_size on every node",
                        self.max_proposal_size
                    ),
                );
            }
        }
        for (name, value) in [
            ("max_pending_proposals", self.max_pending_proposals),
            ("max_reply_bytes", self.max_reply_bytes),
            ("max_unapplied_entries", self.max_unapplied_entries),
            ("max_committed_size_per_ready", self.max_committed_size_per_ready),
        ] {
            if value == 0 {
                return refuse(name, "0 would reject every request; use 1 or more".into());
            }
        }
        self.timeouts()
    }

    /// Checks that the default deadlines are not 0, which would make every call time out immediately.
    pub fn timeouts(&self) -> Result<()> {
        for (name, value) in [
            ("request_timeout", self.request_timeout),
            ("conf_change_request_timeout", self.conf_change_request_timeout),
        ] {
            if value.is_zero() {
                return Err(Error::config(
                    name,
                    "0 would time out every call immediately; use a positive number of seconds",
                ));
            }
        }
        Ok(())
    }

    /// The range in ticks from which an election timeout is drawn: from the first number, up to but
    /// not including the second.
    pub fn election_range(&self) -> (u64, u64) {
        let low = if self.min_election_tick == 0 { self.election_tick } else { self.min_election_tick };
        let high = if self.max_election_tick == 0 {
            low.max(self.election_tick).saturating_mul(2)
        } else {
            self.max_election_tick
        };
        (low, high)
    }

    pub fn election_timeout(&self) -> Duration {
        self.duration_of(self.election_tick)
    }

    /// The unit of the time limits for disks, applications and bulk transfers. It is the election
    /// timeout, but a short `election_timeout` does not lower it, because it makes none of them faster.
    pub fn work_timeout(&self) -> Duration {
        if self.given_timing.derives_tick() {
            return self.election_timeout().max(DEFAULT_ELECTION_TIMEOUT);
        }
        self.election_timeout()
    }

    pub fn heartbeat_interval(&self) -> Duration {
        self.duration_of(self.heartbeat_tick)
    }

    pub fn duration_of(&self, ticks: u64) -> Duration {
        self.tick_interval.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    /// The age at which a write counts as hung (S4, hung disk).
    pub fn hung_write_after(&self) -> Duration {
        if self.hung_write.is_zero() { self.work_timeout().saturating_mul(2) } else { self.hung_write }
    }

    /// The number of ticks after which an application that accepts no work counts as hung.
    pub fn hung_program_ticks(&self) -> u64 {
        let limit = if self.hung_program.is_zero() { self.work_timeout().saturating_mul(3) } else { self.hung_program };
        let ticks = limit.as_nanos().div_ceil(self.tick_interval.as_nanos().max(1));
        u64::try_from(ticks).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        assert_eq!(Config::default().validate_without_tls(), Ok(()));
    }

    #[test]
    fn a_bad_value_names_field_value_and_remedy() {
        let table: &[(&str, &str, &str)] = &[
            ("election_tick", "2", "election_tick: 2 is not above heartbeat_tick (2)"),
            ("heartbeat_tick", "0", "heartbeat_tick: 0 means never"),
            ("tick_interval", "0", "tick_interval: 0ns is outside"),
            ("max_inflight_msgs", "0", "max_inflight_msgs: 0 is outside"),
            ("max_uncommitted_size", "1", "max_uncommitted_size: 1 is below max_proposal_size"),
            ("max_size_per_msg", "0", "max_size_per_msg: 0 would mean one entry"),
            ("request_timeout", "0", "request_timeout: 0 would time out every call immediately"),
            ("conf_change_request_timeout", "0.0", "conf_change_request_timeout: 0 would"),
            ("log_dir", "", "log_dir: it is empty; specify a directory"),
        ];
        for (name, value, says) in table {
            let mut config = Config::default();
            config.set(name, value).map_err(|e| e.to_string()).unwrap_or_default();
            let error = config.validate_without_tls().err().map(|e| (e.field.clone(), e.message)).unwrap_or_default();
            assert_eq!(error.0.as_deref(), Some(*name));
            assert!(error.1.starts_with(says), "{}", error.1);
        }
    }

    fn validated(settings: &[(&str, &str)]) -> Result<Config> {
        let mut config = Config::default();
        settings.iter().try_for_each(|(name, value)| config.set(name, value))?;
        config.validate_without_tls().map(|()| config)
    }

    #[test]
    fn default_limits_grow_with_max_proposal_size_and_explicit_ones_do_not() {
        let large = ("max_proposal_size", "536870912");
        let config = validated(&[large]).unwrap();
        assert_eq!([config.max_uncommitted_size, config.max_pending_bytes, config.max_inflight_bytes], [512 << 20; 3]);
        assert_eq!(validated(&[("max_proposal_size", "1")]).unwrap().max_inflight_bytes, 64 << 20);
        let small = ("max_inflight_bytes", "67108864");
        for settings in [[large, small], [small, large]] {
            assert_eq!(validated(&settings).unwrap_err().field.as_deref(), Some(small.0));
        }
    }

    #[test]
    fn the_text_of_a_key_is_rejected_and_not_repeated() {
        let key = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n";
        let tls = ["tls_cert", "tls_key", "tls_ca", "tls_server_name", "tls_roles", "tls_require_role"];
        for name in tls.into_iter().chain(["log_dir", "cluster_id", "listen_addr", "log_engine", "priority"]) {
            let error = validated(&[(name, key)]).and_then(|config| config.tls.check_key_text()).unwrap_err();
            assert_eq!((error.message, error.path), (format!("{name}: {}", key_text::REASON), None));
        }
    }

    #[test]
    fn a_running_node_takes_deadlines_and_conditions_of_snapshots_and_nothing_else() {
        let mut config = Config::default();
        for name in CHANGEABLE {
            config.change(name, "7").unwrap();
        }
        assert_eq!((config.request_timeout, config.snapshot_entries), (Duration::from_secs(7), 7));
        let before = config.clone();
        for (name, value, says) in [
            ("request_timeout", "0", "0 would time out every call"),
            ("trailing_entries", "many", "\"many\" is not a non-negative integer"),
            ("tick_interval", "0.5", "it cannot be changed while the node is running"),
            ("nonsense", "1", "unknown setting"),
        ] {
            let error = config.change(name, value).unwrap_err();
            assert!(error.message.contains(says), "{}", error.message);
            assert_eq!((error.field.as_deref(), &config), (Some(name), &before));
        }
    }

    #[test]
    fn initial_learners_are_ids_with_commas_between_them() {
        for (value, ids) in [("", &[][..]), (" ", &[]), ("3", &[3]), ("3,2, 18446744073709551615", &[2, 3, u64::MAX])] {
            let mut config = Config::default();
            config.set("initial_learners", value).unwrap();
            assert!(config.initial_learners.iter().eq(ids), "{value:?}: {:?}", config.initial_learners);
        }
    }

    #[test]
    fn what_is_no_setting_or_no_value_is_refused() {
        let mut config = Config::default();
        for (name, value) in [
            ("nonsense", "1"),
            ("election_tick", "-1"),
            ("pre_vote", "maybe"),
            ("log_engine", "paper"),
            ("request_timeout", "nan"),
            ("initial_learners", "0"),
            ("initial_learners", "2,,3"),
            ("initial_learners", "two"),
        ] {
            assert!(config.set(name, value).is_err(), "{name}");
        }
    }
}
