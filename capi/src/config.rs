//! `raftify_config`: the settings of nodes and clients, which are set by name.

use std::ffi::c_char;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};

use raftify_engine::{Config, Error, Result};
use slog::FilterLevel;

use crate::error::{raftify_status, ErrorObject};
use crate::kept::Kept;
use crate::pointer::{call, hand_out, live, text, Handle};

/// The settings with which a node is started, beside its id and addresses.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) config: Config,
    /// The least severe level for which log records are made. The engine has no such setting: the C
    /// ABI filters.
    pub(crate) log_level: FilterLevel,
    /// The index up to which a durable state machine has applied the log (see
    /// `raftify_config_set`). The engine has no such setting either.
    pub(crate) applied_index: Option<u64>,
    /// Whether a client sends its commands in a session. Nodes ignore it.
    pub(crate) session: bool,
}

/// Settings for nodes and clients, all with defaults. They may be changed after a node was started
/// with them: the node has its own copy.
pub struct ConfigHandle(());

impl Handle for ConfigHandle {
    const NAME: &'static str = "config";
    type Object = Mutex<Settings>;
}

/// Returns a copy of the settings, for a node or client of its own.
pub(crate) fn copy(settings: &Mutex<Settings>) -> Settings {
    settings.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

pub(crate) fn log_level(name: &str) -> Result<FilterLevel> {
    FilterLevel::from_str(name).map_err(|()| {
        Error::config(
            "log_level",
            format!("{name:?} is no level; use \"off\", \"critical\", \"error\", \"warning\", \"info\", \"debug\" or \"trace\""),
        )
    })
}

fn applied_index(value: &str) -> Result<u64> {
    let wrong = |_| Error::config("applied_index", format!("{value:?} is not a whole number of 0 or more"));
    value.parse().map_err(wrong)
}

fn session(value: &str) -> Result<bool> {
    match value {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(Error::config("session", format!("{value:?} is neither true nor false"))),
    }
}

/// Makes settings with all defaults.
///
/// Returns: owned, free with raftify_config_free; NULL only after a defect of the library.
/// Threads: any. Blocks: no. Errors: none. Since: ABI 1.
#[no_mangle]
pub extern "C" fn raftify_config_new() -> *mut ConfigHandle {
    let settings =
        Settings { config: Config::default(), log_level: FilterLevel::Info, applied_index: None, session: false };
    hand_out(Mutex::new(settings))
}

/// Sets one setting by its name. Times are in seconds ("0.1"), sizes in bytes, switches "true" or
/// "false". Here each value is checked for itself; raftify_config_validate and raftify_node_start
/// check all of them together. settings.md says more about them. These are all settings with their
/// defaults (-: none):
///
///   log_dir                       ./logs     parent of the node's directory
///   cluster_id                    default    name of the cluster; the same on all initial members
///   initial_learners              -          ids of initial members that begin as learners: "4,5"
///   listen_addr                   -          address to listen on, if it is not raft_addr
///   tls_cert                      -          PEM file with the certificate of this side: see below
///   tls_key                       -          PEM file with its private key
///   tls_ca                        -          PEM file with the CAs that are trusted
///   tls_server_name               -          name in the nodes' certificates, if it is not the host
///   log_engine                    segment    or "lmdb"; counts when the directory is made
///   disk_quota                    0          bytes that the log may take; 0: no limit
///   tick_interval                 0.1        length of a tick
///   request_timeout               5          what RAFTIFY_TIMEOUT_DEFAULT stands for
///   conf_change_request_timeout   30         the same for changes of members and leader
///   hung_write                    0          time after which a write counts as hung; 0: 2 elections
///   hung_program                  0          the same for a program that drains nothing; 0: 3 of them
///   snapshot_entries              100000     snapshot after so many entries; 0: never by number
///   snapshot_bytes                67108864   snapshot after so many bytes; 0: never by size
///   snapshot_interval             0          snapshot after this time; 0: never by time
///   trailing_entries              10000      entries kept before a snapshot, for slow followers
///   max_proposal_size             16777216   bytes of a command; the same on all nodes
///   max_pending_proposals         100000     proposals and reads that wait on this node
///   max_pending_bytes             268435456  bytes of these
///   max_unapplied_entries         1000000    entries committed and not yet applied here
///   max_inflight_bytes            67108864   bytes of entries on their way to one peer
///   verify_results                false      nodes also compare the bytes of results
///   terminate_on_remove           false      the node stops when it is removed
///   accept_older_copy             false      see recovery.md; for one start alone
///   versions                      -          versions of the state machine: see below
///   activate_versions             false      the next version comes into force by itself
///   format                        1          newest supported library format: see below
///   activate_format               true       the node may raise the library format: see below
///   reserved_prefix               -          commands that clients may not propose: see below
///   answers_queries               false      the state machine answers queries: see below
///   language                      -          language of the state machine: see below
///   election_tick                 10         ticks without a leader before an election
///   heartbeat_tick                2          ticks between heartbeats
///   min_election_tick             0          range of the election timeout; 0: election_tick
///   max_election_tick             0          0: twice the lower end
///   check_quorum                  true       a leader that hears no majority steps down
///   pre_vote                      true       a node asks before it begins an election
///   priority                      0          higher: preferred as leader
///   max_size_per_msg              1048576    bytes of entries in one message
///   max_inflight_msgs             256        messages on their way to one peer
///   max_uncommitted_size          268435456  bytes proposed and not yet committed
///   max_committed_size_per_ready  16777216   bytes handed to the state machine at a time
///   log_level                     info       least severe level of log records: see below
///   applied_index                 -          for a durable state machine: see below
///   session                       false      for clients: see raftify_client_new_with
///
/// "log_level": "off", "critical", "error", "warning", "info", "debug" or "trace".
///
/// "applied_index": for a state machine that is durable by itself. It says that the state machine
/// has applied everything up to this index of the log, and has the result on its disk. The node
/// then asks it only to apply the entries after this index, without a restore. If the log begins
/// later than that, the node asks it to restore a snapshot first. Without this setting the state
/// machine starts empty.
///
/// "initial_learners": the other initial members are voters. All initial members have to be given the
/// same list.
///
/// "versions": the versions of the state machine that the program knows, separated by commas, the
/// oldest first: "1,2". A version may have a hash of what it means behind a colon, in hexadecimal:
/// "1:9f3a,2:77b1". Then programs that mean different things by one number are told apart. A program
/// without this setting knows version 1. See raftify_set_machine_version.
///
/// "activate_versions": "true" brings the next of these versions into force by itself, as soon as
/// every member knows it.
///
/// "format": the newest library format that the state machine supports. Formats version the commands
/// of the Python package's own state machines, so other applications leave it at 1. A node stops with
/// RAFTIFY_ERR_FORMAT_TOO_NEW if its cluster uses a newer format. See RAFTIFY_EVENT_APPLY.
///
/// "activate_format": with "false" the node does not raise the format of an existing cluster, until
/// raftify_node_set changes this to "true".
///
/// "reserved_prefix": bytes in hexadecimal. The node rejects a client's command that starts with them,
/// with RAFTIFY_ERR_INVALID_ARGUMENT. Members can still propose such commands. Use the same value on
/// all members.
///
/// "answers_queries": "true" says that the state machine answers queries: RAFTIFY_EVENT_QUERY comes for
/// each. Without it the node refuses them. A raftify_machine says the same with its function `query`.
///
/// "language": the programming language in which the state machine runs, with the version on which its
/// results may depend, such as "Node.js 22". Nodes report members whose languages differ.
///
/// "tls_cert", "tls_key" and "tls_ca": paths of PEM files, which go together. With them every
/// connection of the node is TLS 1.3, and both sides show a certificate of a CA in tls_ca. The
/// certificate of a node names the host of its raft_addr, or "tls_server_name" where one name
/// stands for all. The node reads the files when it starts, and again before a connection when they
/// have changed. If the changed files cannot be used, the certificates from before stay in use.
///
/// name, value: UTF-8, borrowed for the call.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG (the error names the field), INVALID_ARGUMENT,
///   FORKED. Since: ABI 1.
#[no_mangle]
pub unsafe extern "C" fn raftify_config_set(
    config: *mut ConfigHandle,
    name: *const c_char,
    name_len: usize,
    value: *const c_char,
    value_len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(config, error, |config| {
            let (name, value) = (text(name, name_len, "name")?, text(value, value_len, "value")?);
            let mut settings = config.lock().unwrap_or_else(PoisonError::into_inner);
            match name {
                "log_level" => settings.log_level = log_level(value)?,
                "applied_index" => settings.applied_index = Some(applied_index(value)?),
                "session" => settings.session = session(value)?,
                _ => settings.config.set(name, value)?,
            }
            Ok(())
        })
    }
}

/// Checks that the settings fit together.
///
/// error: optional; receives an error object that names field, value and remedy.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, FORKED. Since: ABI 1.
#[no_mangle]
pub unsafe extern "C" fn raftify_config_validate(
    config: *const ConfigHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(config, error, |config| raftify_engine::transport::validate(&copy(config).config)) }
}

/// Frees settings; NULL is ignored. Nodes that were started with them keep their own copy.
///
/// Threads: any, once. Blocks: no. Errors: none. Since: ABI 1.
#[no_mangle]
pub unsafe extern "C" fn raftify_config_free(config: *mut ConfigHandle) {
    // SAFETY: NULL or settings (preface of the header).
    if unsafe { live(config) }.is_ok() {
        // SAFETY: `live` has had the object from this cell.
        unsafe { Kept::<Mutex<Settings>>::retire(config.cast()) };
    }
}
