//! `raftify_config`: node and client settings, set by name.

use std::ffi::c_char;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};

use raftify_engine::{Config, Error, Result};
use slog::FilterLevel;

use crate::error::{ErrorObject, raftify_status};
use crate::handle_cell::HandleCell;
use crate::pointer::{Handle, call, hand_out, live, text};

/// Everything that a node is started with, apart from its id and addresses.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) config: Config,
    /// The minimum severity of log records. This is not an engine setting: the C ABI does the filtering.
    pub(crate) log_level: FilterLevel,
    /// The index up to which a durable state machine has applied the log (see
    /// `raftify_config_set`). This is not an engine setting either.
    pub(crate) applied_index: Option<u64>,
    /// Whether a client sends its commands in a session. Nodes ignore it.
    pub(crate) session: bool,
    /// Likewise only for clients.
    pub(crate) leader_timeout: Option<std::time::Duration>,
    /// Likewise only for clients.
    pub(crate) connect_to: Option<String>,
}

/// Settings for nodes and clients. Every setting has a default. A node copies the settings when it
/// starts, so later changes do not affect it.
pub struct ConfigHandle(());

impl Handle for ConfigHandle {
    const NAME: &'static str = "config";
    type Object = Mutex<Settings>;
}

/// Returns a copy of the settings for a new node or client.
pub(crate) fn copy(settings: &Mutex<Settings>) -> Settings {
    settings.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

pub(crate) fn log_level(name: &str) -> Result<FilterLevel> {
    FilterLevel::from_str(name).map_err(|()| {
        Error::config(
            "log_level",
            format!(
                "{name:?} is not a log level; use \"off\", \"critical\", \"error\", \"warning\", \"info\", \
                 \"debug\" or \"trace\""
            ),
        )
    })
}

fn applied_index(value: &str) -> Result<u64> {
    let wrong = |_| Error::config("applied_index", format!("{value:?} is not a non-negative integer"));
    value.parse().map_err(wrong)
}

fn session(value: &str) -> Result<bool> {
    match value {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(Error::config("session", format!("{value:?} is neither true nor false"))),
    }
}

/// Creates a config with the default settings.
///
/// Returns: owned, free with raftify_config_free. NULL only if there is a bug in the library.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub extern "C" fn raftify_config_new() -> *mut ConfigHandle {
    let settings = Settings {
        config: Config::default(),
        log_level: FilterLevel::Info,
        applied_index: None,
        session: false,
        leader_timeout: None,
        connect_to: None,
    };
    hand_out(Mutex::new(settings))
}

/// Sets one setting by name. Durations are in seconds ("0.1"), sizes are in bytes, and booleans are
/// "true" or "false". This function validates each value on its own; raftify_config_validate and
/// raftify_node_start validate the combination. See settings.md for details. The table lists every
/// setting with its default ("-" means none):
///
///   log_dir                       ./logs     parent of the node's data directory
///   cluster_id                    default    cluster name; must match on all initial members
///   initial_learners              -          ids of initial members that start as learners: "4,5"
///   listen_addr                   -          address to listen on, if different from raft_addr
///   secret                        -          the cluster's secret, or several: see below
///   secret_file                   -          file with the same
///   token                         -          a client's token, or several
///   token_file                    -          file with the same
///   insecure                      false      allow connections without TLS
///   tls_cert                      -          PEM file with this side's certificate: see below
///   tls_key                       -          PEM file with its private key
///   tls_ca                        -          PEM file with the trusted CAs
///   tls_server_name               -          name in the nodes' certificates, if not the host
///   tls_require_role              false      reject certificates that have no role
///   tls_roles                     -          roles of SPIFFE IDs: see below
///   log_cache_size                67108864   bytes of applied entries that stay in memory
///   log_engine                    segment    or "lmdb"; used when the directory is created
///   disk_quota                    0          maximum size of the log; 0: no limit
///   disk_reserve                  33554432   free disk space that commands which add data must leave
///   tick_interval                 0.1        length of a tick
///   request_timeout               5          timeout for RAFTIFY_TIMEOUT_DEFAULT
///   conf_change_request_timeout   30         the same, for membership and leadership changes
///   drain_timeout                 5          wait for the open transaction before a transfer or stop
///   hung_write                    0          time until a write counts as hung; 0: 2 election timeouts
///   hung_program                  0          the same, for an application that stops draining; 0: 3
///   snapshot_entries              100000     snapshot after this many entries; 0: disabled
///   snapshot_bytes                67108864   snapshot after this many bytes; 0: disabled
///   snapshot_interval             0          snapshot after this much time; 0: disabled
///   trailing_entries              1000000000  entries kept before a snapshot; their bytes are always limited
///   max_proposal_size             16777216   maximum size of a command; must match on all nodes
///   max_pending_proposals         100000     limit on pending proposals and reads on this node
///   max_pending_bytes             268435456  limit on their total size
///   max_reply_bytes               268435456  limit on bytes of results that clients have not read
///   max_buffer_bytes              0          limit on all requests and results together; 0: sum of their limits
///   max_cached_result_bytes       16777216   limit on bytes of results that sessions keep for retries
///   max_unapplied_entries         1000000    limit on entries committed but not yet applied here
///   max_inflight_bytes            67108864   limit on bytes in flight to one peer, and of clients' calls
///   verify_results                false      nodes also compare the bytes of results
///   verify_interval               1          least seconds between checks of the states; 0: on request
///   digest_version                0          how the state machine hashes its state: see below
///   terminate_on_remove           false      stop the node when it is removed
///   accept_older_copy             false      see limits.md; set it for one start only
///   versions                      -          supported state machine versions: see below
///   activate_versions             false      activate the next version automatically
///   switch_version                0          a version that needs equal bytes on all nodes: see below
///   switch_blocker                -          why this node is not ready for that version: see below
///   switch_checked_index          -          the request that its latest checks answer: see below
///   format                        1          newest supported library format: see below
///   requested_format              0          newest library format to activate: see below
///   activate_format               true       the node may raise the library format: see below
///   machine_paused                false      the state machine is paused: see below
///   leader_job                    false      a job depends on this node's leadership: see below
///   machine_progress              0          the index that a long batch has reached: see below
///   renewal_prefixes              -          commands that go first under overload: see below
///   reserved_prefix               -          commands that clients may not propose: see below
///   admin_prefix                  -          calls that need the admin role: see below
///   prepare                       never      when the leader's state machine judges commands: see below
///   prepare_command_size          0          size of commands that are always judged: see below
///   prepare_room                  -          bytes left below the state machine's own limit: see below
///   snapshot_overhead             0          bytes of a snapshot beyond the reported size of the state
///   store_disk_room               -          disk space that the state machine has: see below
///   state_quota                   0          size of state that this member can hold; 0: no limit
///   enforce_state_quota           true       reject commands at state_quota; false: only report it
///   state_quota_is_derived        false      state_quota is a derived default: see below
///   enforce_derived_quotas        false      enforce the voters' derived quotas: see below
///   answers_queries               false      the state machine answers queries: see below
///   language                      -          language of the state machine: see below
///   store_kind                    -          what the state machine is: see below
///   code                          -          fingerprint of the state machine's code: see below
///   code_changed_at               0          last index that other code applied: see below
///   code_checked_at               0          last index at which a replay is checked: see below
///   code_id                       0          number that identifies the application's release: see below
///   store_code_id                 0          number that identifies the code: see raftify_apply_doubtful
///   code_edits                    -          what this release has edited: see below
///   canary                        false      hold this node back if its release differs: see below
///   code_error                    -          reported as the status's "error": see below
///   code_notice                   -          reported as the status's "code_notice": see below
///   store_notice                  -          reported as the status's "store_notice"; can be changed
///   store_alarm                   -          reported as the status's "store_alarm"; can be changed
///   shares                        -          JSON rows for the status's "shares"; can be changed
///   election_timeout              -          election_tick in seconds; alone, it also sets the tick
///   heartbeat_interval            -          heartbeat_tick in seconds
///   election_tick                 10         ticks without a leader before an election
///   heartbeat_tick                2          ticks between heartbeats
///   min_election_tick             0          lower bound of the election timeout; 0: election_tick
///   max_election_tick             0          its upper bound; 0: twice the lower bound
///   check_quorum                  true       a leader steps down if it loses contact with a majority
///   pre_vote                      true       a node checks that it could win before an election
///   priority                      0          nodes with a higher value are preferred as leader
///   max_size_per_msg              1048576    limit on bytes of entries in one message
///   max_inflight_msgs             256        limit on messages in flight to one peer
///   max_uncommitted_size          268435456  limit on bytes proposed but not yet committed
///   max_committed_size_per_ready  16777216   limit on bytes passed to the state machine at a time
///   log_level                     info       minimum severity of log records: see below
///   applied_index                 -          for a durable state machine: see below
///   session                       false      for clients: see raftify_client_new_with
///   leader_timeout                -          for clients: see raftify_client_new_with
///   connect_to                    -          for clients: see raftify_client_new_with
///
/// "log_level": "off", "critical", "error", "warning", "info", "debug" or "trace".
///
/// "applied_index": for a state machine that persists its own state. It declares that the state machine
/// has applied the log up to this index, and has the result on disk. The node then skips the restore and
/// delivers only later entries. If the log no longer goes back that far, the node asks the state machine
/// to restore a snapshot first. Without this setting, the state machine starts empty.
///
/// "initial_learners": all other initial members are voters. Give every initial member the same list.
///
/// "versions": the state machine versions that the application supports, comma-separated and oldest
/// first: "1,2". A version may be followed by a colon and a hexadecimal hash of its definition:
/// "1:9f3a,2:77b1". The hash detects applications that use the same number for different definitions.
/// Without this setting, the application supports version 1. See raftify_set_machine_version.
///
/// "activate_versions": with "true", the next of these versions is activated automatically as soon as
/// every member supports it.
///
/// "switch_version": the last of "versions", if its commands are valid only on a state with the same bytes
/// as the leader's. It needs prepare = always, library format 3, digests and snapshots. It is activated
/// automatically, from any earlier version, once every member supports it and a comparison has found no
/// difference. One member's snapshot then replaces the other states, as in raftify_repair. The state machine
/// must be able to restore and hash the states of all earlier versions.
///
/// "switch_blocker", "switch_checked_index": these let the state machine check that it is ready for
/// "switch_version". While "switch_blocker" has a text, the node announces neither that version nor a library
/// format above 2. If "switch_checked_index" is set, initially to 0, the leader also waits for a final check.
/// Whenever the status's "switch_check_index" rises, repeat your checks. Then call raftify_node_set for
/// "switch_blocker", which an empty value clears, and afterwards set "switch_checked_index" to that index.
///
/// "format": the newest library format that the state machine supports. Formats version the commands
/// of the Python package's own state machines, so other applications need it only for "prepare". A node stops with
/// RAFTIFY_ERR_FORMAT_TOO_NEW if its cluster uses a newer format. See RAFTIFY_EVENT_APPLY.
///
/// "requested_format": the newest library format that the state machine wants activated. 0, or a number
/// above "format", means "format". The cluster activates a format once every member requests it, and that cannot be undone.
/// Request an older format than you support to keep the option of rolling back.
///
/// "machine_paused": set this to "true" with raftify_node_set while a snapshot blocks the state machine, and
/// to "false" afterwards. Meanwhile, clients send their commands and queries to another member.
///
/// "leader_job": set this to "true" while the application runs a job that a change of leader would cancel. The
/// node then does not hand over because its application is slow, only if it hangs. Since: 0.8.0.
///
/// "machine_progress": during a long batch, set this to the last applied index about every 250 ms. The leader
/// can then tell overload from one slow command. Since: 0.7.0.
///
/// "activate_format": with "false" the node does not raise the format of an existing cluster, until
/// raftify_node_set changes this to "true".
///
/// "renewal_prefixes": byte strings in hexadecimal, separated by commas. An overloaded leader logs a
/// command that starts with one of them ahead of the waiting ones. Use it for cheap commands that renew leases.
///
/// "reserved_prefix": bytes in hexadecimal. The node rejects a client's command that starts with them,
/// with RAFTIFY_ERR_INVALID_ARGUMENT. Members can still propose such commands. Use the same value on
/// all members.
///
/// "admin_prefix": bytes in hexadecimal. Over TLS, the node rejects a client's command, query or watch that
/// starts with them with RAFTIFY_ERR_PERMISSION_DENIED, unless its certificate has the role admin or node. Without
/// TLS, every client may make such calls. Only the node that a client connects to checks this. This prefix may
/// start with "reserved_prefix": if "prepare" is "always", such commands are open to admins, and otherwise they stay
/// reserved. Use the same value on all members.
///
/// "prepare": "never", "quota" or "always". With "always", the leader delivers every command as
/// RAFTIFY_EVENT_PREPARE before it logs it. With "quota" it does so only while the state has reached its
/// quota; see raftify_report_state_size. Both need a "format" of 2 or more, and take effect once every member
/// has it. In the push form, set the `state_size` callback of raftify_machine instead.
///
/// "prepare_command_size", "prepare_room": with "prepare" set to "quota", these have the leader deliver
/// commands below the quota too. The first selects commands of at least that many bytes; 0 selects none.
/// The second selects all commands whenever the unapplied ones might add that many bytes to the state. Update
/// it with raftify_node_set before you answer an APPLY that has reduced it. Other commands may be delivered
/// along with the selected ones.
///
/// "store_disk_room": "GROWTH FREEING REASON", or empty. Set it with raftify_node_set while the state machine has
/// less disk space than its node sees. The numbers are the bytes that commands may still take if they add data,
/// and if they free space. With "0 0", the node accepts no commands, and its status shows the reason.
///
/// "state_quota": the cluster uses the smallest value among the members that enforce theirs, unless
/// raftify_set_state_quota has set one. A value with "state_quota_is_derived" is enforced only while its member is
/// a voter, and only by a leader that has "enforce_derived_quotas", which raftify_node_set can change.
///
/// "answers_queries": with "true", the node delivers each query as RAFTIFY_EVENT_QUERY. Otherwise it
/// rejects queries. In the push form, set the `query` callback of raftify_machine instead.
///
/// "digest_version": with a number above 0, the node asks for digests with RAFTIFY_EVENT_DIGEST. In the push
/// form, the `digest` callback implies 1. States are compared only while all members have the same number, so
/// raise it when you change how the state is hashed.
///
/// "language": the state machine's programming language, including any version that its results may
/// depend on, such as "Node.js 22". Nodes report members whose languages differ.
///
/// "store_kind": a name for the state machine that stays the same in all its versions. Two nodes reject each
/// other if both have set it, to different values.
///
/// "code": any text of up to 16384 bytes. The status lists the members that announce another one. The
/// application decides what a difference means, and can report it by changing "code_error" or
/// "code_notice" with raftify_node_set. An empty value clears the report.
///
/// "code_changed_at": the node sends its snapshot to a peer that lacks entries up to this index, so that
/// the peer does not apply them with the new code.
///
/// "code_checked_at": the node takes no snapshot and answers no stale query before this index, so that the
/// state machine can still reject its replay. Since: 0.7.0.
///
/// "canary": if this node's state differs from that of a majority whose "code_id" it has seen before its
/// own, it stops applying and serving, and its error quotes "code_edits". When it is started with another
/// "code_id", it saves a backup and installs the majority's snapshot. With the same one and without
/// "canary", it keeps its state.
///
/// "secret", "secret_file", "token", "token_file" and "insecure": if they are not set, the library reads
/// RAFTIFY_SECRET, RAFTIFY_SECRET_FILE, RAFTIFY_ACCESS_TOKEN, RAFTIFY_ACCESS_TOKEN_FILE and RAFTIFY_INSECURE when
/// it creates a node or a client. An empty setting means none, whatever the variables say. A node that listens
/// beyond loopback does not start without a secret, certificates or "insecure". A secret comes from
/// raftify_secret_new, and enables mutual TLS 1.3 on all connections. A client takes the first that is given
/// of: the token setting, the secret setting, the token variable and the secret variable. Separate several
/// with commas or whitespace; two sides connect if they have one secret in common. A node reloads its file
/// within about a second, and closes the connections of a removed secret. With "insecure" as well, a node also
/// accepts callers without TLS, and a node or client dials in plaintext if the other side speaks no TLS.
/// Certificates exclude these settings, and the variables are then ignored. Since: 0.10.0.
///
/// "tls_cert", "tls_key" and "tls_ca": paths of PEM files; set all three or none. They enable mutual
/// TLS 1.3 on all of the node's connections: each side presents a certificate issued by a CA in tls_ca.
/// A node's certificate must name the host of its raft_addr, or "tls_server_name" if all nodes share one
/// name. The node reads the files at startup, and reloads them before a connection if they have changed.
/// If the new files are unusable, it keeps using the previous certificates. A certificate may carry a role,
/// in a subject alternative name such as URI:raftify-role:client. The roles are node, admin, client and
/// read-only. A request that the role does not allow fails with RAFTIFY_ERR_PERMISSION_DENIED. A certificate
/// without a role has all rights, unless "tls_require_role" is set. But if the node's own certificate has a role,
/// one without a role whose extended key usage lacks serverAuth is a client.
///
/// "tls_roles": gives roles to certificates whose only URI is a SPIFFE ID, as ID=ROLE separated by commas:
/// "spiffe://example.org/raft=node,spiffe://example.org/web=client". Other certificates then need a role of
/// their own.
///
/// name, value: UTF-8, borrowed for the call.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG (the error names the field), INVALID_ARGUMENT,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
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
                "leader_timeout" => settings.leader_timeout = Some(raftify_engine::config::seconds(name, value)?),
                "connect_to" => settings.connect_to = (!value.is_empty()).then(|| value.to_owned()),
                _ => settings.config.set(name, value)?,
            }
            Ok(())
        })
    }
}

/// Checks that the settings are consistent with each other.
///
/// error: optional; receives an error object that names the field, the value and how to fix it.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_config_validate(
    config: *const ConfigHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(config, error, |config| raftify_engine::transport::validate(&copy(config).config)) }
}

/// Frees the config; NULL is ignored. Nodes that were started with it keep their own copy.
///
/// Threads: any, once. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_config_free(config: *mut ConfigHandle) {
    // SAFETY: NULL or settings (preface of the header).
    if unsafe { live(config) }.is_ok() {
        // SAFETY: `live` has just read the object from this cell.
        unsafe { HandleCell::<Mutex<Settings>>::retire(config.cast()) };
    }
}
