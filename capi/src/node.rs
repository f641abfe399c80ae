//! `raftify_node`: starting a node, reading its status and shutting it down. Requests to a node are
//! in `requests`, and its state machine's replies are in `answers`.

use std::collections::BTreeMap;
use std::ffi::c_char;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftify_engine::core::PREPARE_FORMAT;
use raftify_engine::machine_thread::MachineThread;
use raftify_engine::node::{Node, NodeOptions};
use raftify_engine::prepare::PrepareMode;
use raftify_engine::tasks::TaskOutcome;
use raftify_engine::{Error, ErrorCode, Result, Runtime};

use crate::config::{ConfigHandle, copy, log_level};
use crate::error::{ErrorObject, left_behind, raftify_status};
use crate::machine::{CMachine, Machine};
use crate::open_requests::OpenRequests;
use crate::panic::{catch, refuse_in_callback};
use crate::pointer::{Handle, call, finish, free, hand_out, hand_out_json, invalid, live, place, slice, text};
use crate::queue::{Queue, QueueHandle};
use crate::requests::RAFTIFY_TIMEOUT_DEFAULT;
use crate::runtime::{JOIN, RuntimeHandle};
use crate::sink::{NodeSink, Shutdown, left, next_number};

/// The default time that raftify_node_close allows for a graceful shutdown.
const CLOSE: Duration = Duration::from_secs(5);
/// Stands in for "no timeout" where a deadline is required. It is small enough not to overflow the clock.
const FOR_EVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A cluster member that runs in this process.
pub struct NodeHandle(());

/// The state behind a node handle.
pub(crate) struct OpenNode {
    number: u64,
    node: Node,
    sink: Arc<NodeSink>,
    machine: Option<Arc<MachineThread>>,
    /// Prevents the runtime from being freed while the node exists.
    _runtime: Arc<Runtime>,
}

impl Handle for NodeHandle {
    const NAME: &'static str = "node";
    type Object = OpenNode;

    fn poison(node: &OpenNode) {
        node.node.close(Duration::ZERO);
    }
}

impl OpenNode {
    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn open(&self) -> &OpenRequests {
        &self.sink.open
    }
}

/// An initial member of the cluster, or a node to contact.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Peer {
    /// Must be greater than 0.
    pub id: u64,
    /// host:port, UTF-8.
    pub addr: *const c_char,
    pub addr_len: usize,
}

/// Copies the list into a map. Rejects duplicate ids.
pub(crate) unsafe fn peers(peers: *const Peer, count: usize) -> Result<BTreeMap<u64, String>> {
    // SAFETY: guaranteed by the caller.
    let list = unsafe { slice(peers, count, "peers") }?;
    let mut map = BTreeMap::new();
    for peer in list {
        // SAFETY: the header's rules for strings also apply to each peer's address.
        let addr = unsafe { text(peer.addr, peer.addr_len, "a peer's addr") }?;
        if map.insert(peer.id, addr.to_owned()).is_some() {
            return Err(invalid(format!("peers contains id {} twice", peer.id)));
        }
    }
    Ok(map)
}

/// Opens and checks the node's data directory, `<log_dir>/node-<id>`, and starts the node. The node
/// then restores its own snapshot, starts listening, and reports that it is ready with a COMPLETION for
/// token 0. Requests that are submitted earlier wait until then. The directory and `peers` determine
/// which cluster the node joins or bootstraps; see limits.md.
///
/// The node's records may reach the queue before this call returns. A thread that answers them must
/// wait until `out` is set.
///
/// runtime, queue, config: borrowed for the call. The node keeps the queue alive and copies the
///   settings. Free the node before the runtime.
/// node_id: greater than 0. When bootstrapping a cluster, this id and all ids in `peers` must be at
///   most 2^63 - 1.
/// raft_addr: the host:port that other members connect to; UTF-8, borrowed for the call.
/// peers, peer_count: the cluster's initial members, including this node; borrowed for the call. Pass
///   the same list to each of them. A new cluster starts once all its voters have answered, and a
///   cluster of one adds the listed voters. A new node that is not in the list waits until a member adds it.
/// peers_given: 1 to use `peers`, even if it is empty. 0 to give no list; peer_count must then be 0.
///   With no list and an empty directory, node 1 bootstraps a single-node cluster, and any other node
///   waits until a member adds it.
/// machine: the state machine in push form, copied; or NULL for the pull form, in which APPLY, SNAPSHOT
///   and RESTORE arrive in the queue. Its `destroy` runs exactly once, even if this call fails (see
///   raftify_machine).
/// out: receives the node on success; owned, free with raftify_node_free.
/// error: optional; receives an error object on failure.
/// Threads: any; not inside a callback. Blocks: while it opens and scans the directory. Other threads
///   may call `wake` during that time, so `wake` must not wait for the thread that makes this call.
/// Errors: INVALID_CONFIG, INVALID_ARGUMENT, STORAGE, DISK_FULL, CORRUPT_DATA, WRONG_DIRECTORY,
///   DIRECTORY_IN_USE, FORMAT_TOO_NEW, STATE_DIVERGED (the state machine's own state includes a command
///   whose outcome here differed from the majority's; the message explains how to replace that state),
///   TLS, CLOSED (the runtime has shut down), REENTRANT, FORKED, INTERNAL. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_start(
    runtime: *mut RuntimeHandle,
    queue: *mut QueueHandle,
    config: *const ConfigHandle,
    node_id: u64,
    raft_addr: *const c_char,
    raft_addr_len: usize,
    peers: *const Peer,
    peer_count: usize,
    peers_given: i32,
    machine: *const Machine,
    out: *mut *mut NodeHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // Take ownership of the machine first, so that it is destroyed on every exit path.
    let (machine, machine_ok) = if machine.is_null() {
        (None, Ok(()))
    } else {
        // SAFETY: not NULL, and as long as its struct_size says (header of the struct).
        unsafe { Machine::take(machine) }
    };
    let start = move || -> Result<()> {
        machine_ok?;
        refuse_in_callback("raftify_node_start")?;
        // SAFETY: NULL or writable (preface of the header).
        let out = unsafe { place(out, "out") }?;
        // SAFETY: each is NULL or a live handle (preface of the header).
        let (runtime, queue, config) = unsafe { (live(runtime)?, live(queue)?, live(config)?) };
        let settings = copy(&config);
        // SAFETY: NULL or `raft_addr_len` bytes (preface of the header).
        let raft_addr = unsafe { text(raft_addr, raft_addr_len, "raft_addr") }?.to_owned();
        // SAFETY: NULL or `peer_count` peers (preface of the header).
        let peers = unsafe { self::peers(peers, peer_count) }?;
        let peers = match peers_given {
            0 if !peers.is_empty() => return Err(invalid("there are peers, but peers_given is 0")),
            0 => None,
            _ => Some(peers),
        };
        let machine_applied = settings.applied_index;
        let mut config = settings.config;
        if let Some(machine) = &machine {
            config.answers_queries = machine.answers_queries();
            if machine.reports_size() {
                (config.prepare, config.format) = (PrepareMode::Quota, config.format.max(PREPARE_FORMAT));
            }
            config.digest_version = if machine.computes_digests() { config.digest_version.max(1) } else { 0 };
            config.repairs = machine.has_snapshots();
        }
        let options = NodeOptions { config, node_id, raft_addr, peers, machine_applied };
        *out = hand_out(open(&runtime, &queue, options, settings.log_level, machine)?);
        Ok(())
    };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(start), error) }
}

fn open(
    runtime: &Arc<Runtime>,
    queue: &Arc<Queue>,
    options: NodeOptions,
    level: slog::FilterLevel,
    machine: Option<CMachine>,
) -> Result<OpenNode> {
    let (runtime, queue) = (Arc::clone(runtime), Arc::clone(queue));
    let number = next_number();
    let shutdown = Arc::new(Shutdown::new(Arc::clone(&queue), number, machine.is_some()));
    let machine = match machine {
        None => None,
        Some(machine) => {
            let shutdown = Arc::clone(&shutdown);
            Some(Arc::new(MachineThread::spawn(Box::new(machine), move || shutdown.machine_gone())?))
        }
    };
    let sink = Arc::new(NodeSink::new(queue, number, Arc::clone(&shutdown), machine.clone(), level));
    let started = catch(|| Node::start(&runtime, options, Arc::clone(&sink) as Arc<_>));
    match started {
        Ok(node) => {
            if let Some(machine) = &machine {
                machine.attach(node.clone());
            }
            Ok(OpenNode { number, node, sink, machine, _runtime: runtime })
        }
        Err(error) => {
            shutdown.cancel();
            if let Some(machine) = &machine {
                // The machine has received no requests yet, so nothing can block it. It is destroyed
                // before this function returns.
                machine.stop();
                machine.wait(FOR_EVER);
            }
            Err(error)
        }
    }
}

/// Returns the number that identifies this node in the `source` field of its records. It is unique
/// among all nodes and clients in this process.
///
/// Returns: a number greater than 0, or 0 for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_number(node: *const NodeHandle) -> u64 {
    // SAFETY: NULL or a live node (preface of the header).
    unsafe { live(node) }.map_or(0, |node| node.number)
}

/// Returns the node's status as JSON: {"node_id", "addr", "role", "term", "leader_id",
/// "last_index", "commit_index", "applied_index", "snapshot_index", "voters", "learners",
/// "peers":{"2":{"addr", "match_index", "lag", "connected", "last_seen", "refused"}}, "error",
/// "uptime", "held_index", "durations":{"bounds", "sync":{"counts", "seconds"}, "commit":{"counts",
/// "seconds"}}}. Newer versions of the library may add keys.
///
/// "role" is "leader", "follower", "candidate", "learner", "waiting" (not a member yet), "removed" or
/// "stopped". "error" is the reason why the node stopped or is kept out of its cluster, or null.
/// "held_index" is the last index that was in the node's log at startup. "release" is the version of the
/// library, for the node and for each peer that has announced it. "security" says how callers identify
/// themselves: "certificates", "secret", "secret_or_plaintext" or "plaintext".
/// With certificates, "certificate_expires" is when the
/// node's certificate or an intermediate that it needs expires, in seconds since 1970, and "certificate_renewal_due" is
/// when the warnings about that begin. "certificate_path" has the subject of the "intermediate" that is due first, or
/// null if the node's own certificate is, and that of the "ca", with "ca_expires" and "ca_renewal_due".
/// "log_time_ahead" is the number of seconds by which the time of the log is
/// ahead of the node's clock, if that is at least 5.
///
/// A peer has a "connection_error" while the node cannot connect to it, as when its name does not resolve. It has none
/// if it is "refused", or if nothing listens at its address.
///
/// "replies" has the "size" in bytes of the results that clients have not read yet, and its "limit" (max_reply_bytes).
/// Of the results that did not fit, "delayed" counts those of queries, and "dropped" those of commands.
///
/// "shares":[{"resource", "name", "limit", "used", "within"}] lists parts of the node's "memory" or "disk", in bytes.
/// "used" is null if it is not measured, and "within" is null or names the share that contains this one. The library
/// reports "buffers" (max_buffer_bytes), its parts "calls", "pending", "uncommitted" and "replies", "log_cache" and
/// "cached_results". A command can count towards several parts. The rows of the setting "shares" follow.
///
/// "slow_members":[{"node_id", "cause", "delay"}] is present while members are much slower than a voter. "cause" is
/// "disk", "application" or "process", and "delay" is in seconds.
///
/// "overloaded" is true for 5 seconds after the node has rejected a call that waited until shortly before its
/// deadline, and "overload_timeouts" counts such calls on this node. "sustained_overload" is true if such
/// rejections have continued for 5 seconds, not counting calls with a timeout well below a second.
///
/// "awaited_voters" is present while the node waits for voters in its peers: to bootstrap a cluster, or to add them to a
/// cluster of one, which rejects writes until then. "error" says what to do.
///
/// "failing_tasks":[{"name", "failures", "reason"}] is present while background tasks, such as "snapshot", keep
/// failing. "failures" counts the attempts since the last success. See also raftify_node_report_task.
///
/// "durations" holds two histograms: log writes, including the sync, and commits on the leader. "bounds"
/// lists the upper bounds of the buckets, in seconds. "counts" has one count per bucket, and one more for
/// values above the last bound. "seconds" is the sum of all values.
///
/// If state machine versions are in use, there is also "versions":{"in_force", "since_index",
/// "known":{"1":[1,2]}}. "in_force" is the active version. The optional "hashes" has the hashes of the last
/// 64 activations in hex, by the index of their entries. "known" lists the versions that each member
/// supports, as far as this node knows. "refused" is present if the state machine could not switch to
/// the active version.
///
/// Once a member supports a library format above 1, there is "format":{"active", "since_index",
/// "supported":{"1":2}, "waiting_for":[3]}. "waiting_for" lists the members that block a newer format.
/// "cluster" is the random id that the cluster got when it was bootstrapped or restored.
/// "languages" is a string that is present if the members' state machines run in different languages.
/// "canary":{"label":"…", "index":7, "majority":[2,3], "healing":false} is present while the node is held
/// back because its state is invalid. "outvoted":{"label":"…", "index":7, "majority":[2,3]} is present instead
/// if the node is held back until a repair, because its state differs from that majority's.
/// "other_code":{"2":"…"} has the "code" setting of each connected member where it differs from this node's,
/// and "code_notice", "store_notice" and "store_alarm" are present if those settings are. Until a switch begins,
/// there are also "switch_blocker" and "switch_check_index", if the state machine makes checks for it: see
/// raftify_config_set.
///
/// If the state machine reports its size, there is "quota":{"size", "limit", "enforced"}. "size" and "limit"
/// are in bytes, and "limit" is null if the cluster has no state quota.
///
/// If members compute state digests, there is "verification":{"waiting_for", "running":{"started_index",
/// "slices", "progress"}, "last":{"started_index", "finished_index", "time", "slices", "compared", "skipped"},
/// "differences":[{"label", "index", "groups"}]}. "waiting_for" lists the members without the same digests, which
/// block all checks. "running" and "last" describe passes, and may be null. The states differ unless "differences"
/// is empty.
///
/// "verification" also has "replaced_states":[{"index", "source", "backup"}] until you call
/// raftify_acknowledge_replaced_states.
///
/// After raftify_repair there is "repair":{"index", "source", "waiting_for", "phase", "backup", "error"}.
/// "waiting_for" lists the members that have not finished. "phase" is this node's step: "snapshot", "backup",
/// "transfer" or "done".
///
/// After raftify_erase there is "erasure":{"index", "waiting_for", "absent", "obstacles", "saved_states",
/// "has_store_files"}. "waiting_for" lists the members that have not confirmed it, and "absent" the subset that this
/// node cannot reach. "obstacles" says by member why it cannot continue, and "saved_states" lists the files that remain in
/// its `backups/`. If "has_store_files" is true, the state machine is durable, and must erase its own files.
///
/// The status can be slightly stale. Right after a COMPLETION, its indexes may not have caught up yet.
///
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, FORKED, INTERNAL.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_status(
    node: *mut NodeHandle,
    out: *mut *mut c_char,
    len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        let status = |node: &OpenNode| {
            let mut status = serde_json::to_value(node.node.status())
                .map_err(|e| Error::not_done(ErrorCode::Internal, format!("cannot encode the status as JSON: {e}")))?;
            if let Some(facts) = status.as_object_mut() {
                facts.insert("held_index".into(), node.node.held_index().into());
                let durations = serde_json::to_value(node.node.durations());
                facts.insert("durations".into(), durations.unwrap_or_default());
            }
            Ok(status)
        };
        call(node, error, |node| hand_out_json(out, len, || status(node)))
    }
}

/// Sets the minimum severity of future RAFTIFY_EVENT_LOG records. The level names are the same as for
/// the "log_level" setting.
///
/// level: UTF-8, borrowed for the call.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_set_log_level(
    node: *mut NodeHandle,
    level: *const c_char,
    level_len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            node.sink.set_log_level(log_level(text(level, level_len, "level")?)?);
            Ok(())
        })
    }
}

/// Changes one setting of a running node: "request_timeout", "conf_change_request_timeout",
/// "snapshot_entries", "snapshot_bytes", "snapshot_interval", "trailing_entries" or "verify_interval". Values have the same
/// format as for raftify_config_set. The change lasts until the node stops.
///
/// name, value: UTF-8, borrowed for the call.
/// error: optional; receives an error object that names the field, the value and how to fix it.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_set(
    node: *mut NodeHandle,
    name: *const c_char,
    name_len: usize,
    value: *const c_char,
    value_len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            node.node.change_setting(text(name, name_len, "name")?, text(value, value_len, "value")?)
        })
    }
}

/// An outcome for raftify_node_report_task: the task has succeeded, or is no longer needed.
pub const RAFTIFY_TASK_SUCCEEDED: i32 = 0;
/// The attempt has failed, and the next one may succeed. The third failure in a row is shown.
pub const RAFTIFY_TASK_FAILED: i32 = 1;
/// The attempt has failed, and no other follows soon. This is shown immediately.
pub const RAFTIFY_TASK_STUCK: i32 = 2;

/// Reports how an attempt of one of the application's background tasks has ended. A task that keeps failing is among
/// the status's "failing_tasks", and makes the cluster unhealthy, until it succeeds or the node stops.
///
/// name: UTF-8, not empty, borrowed for the call. It becomes a metric's label, so use a few fixed names.
/// outcome: one of the RAFTIFY_TASK_ constants.
/// reason: why it failed, and what to do; UTF-8, borrowed for the call. The first 1000 characters are kept.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.6.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_report_task(
    node: *mut NodeHandle,
    name: *const c_char,
    name_len: usize,
    outcome: i32,
    reason: *const c_char,
    reason_len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let name = text(name, name_len, "name")?;
            if name.is_empty() {
                return Err(invalid("name is empty; pass the name of the task"));
            }
            let reason = text(reason, reason_len, "reason")?;
            let outcome = match outcome {
                RAFTIFY_TASK_SUCCEEDED => TaskOutcome::Succeeded,
                RAFTIFY_TASK_FAILED => TaskOutcome::Failed(reason.into()),
                RAFTIFY_TASK_STUCK => TaskOutcome::Stuck(reason.into()),
                _ => return Err(invalid(format!("outcome is {outcome}; pass one of the RAFTIFY_TASK_ constants"))),
            };
            node.node.report_task(name, outcome)
        })
    }
}

/// Starts shutting down the node. Pending requests complete with RAFTIFY_ERR_CLOSED, unless their outcome
/// becomes known first. CLOSED is the node's last record. A second call has no effect.
///
/// timeout_ms: the time allowed for a graceful shutdown (finishing a transaction or a write, transferring
///   leadership). After that, the node is stopped forcibly. -1 means no limit, and -2 means 5 s.
/// Threads: any; not inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, REENTRANT, FORKED.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_close(node: *mut NodeHandle, timeout_ms: i64) -> raftify_status {
    // SAFETY: NULL or a live node (preface of the header); no error slot.
    unsafe {
        call(node, std::ptr::null_mut(), |node| {
            refuse_in_callback("raftify_node_close")?;
            let timeout = match timeout_ms {
                RAFTIFY_TIMEOUT_DEFAULT => CLOSE,
                ms => match crate::pointer::timeout(ms)? {
                    raftify_engine::request::Timeout::After(time) => time.min(FOR_EVER),
                    _ => FOR_EVER,
                },
            };
            node.node.close(timeout);
            Ok(())
        })
    }
}

/// Frees the node; NULL is ignored. If the node is still open, it is stopped forcibly and its pending
/// requests complete with RAFTIFY_ERR_CLOSED. To shut down gracefully, first call raftify_node_close and
/// drain the queue until CLOSED arrives.
///
/// Threads: any; not inside a callback. Blocks: until the node's threads exit, for at most 2 s.
/// Returns: 0 on success. CLOSED if the node was already freed. TIMEOUT if a thread did not exit (a write
///   to a hung disk, or a callback that does not return); the thread is abandoned and the handle is
///   invalid. REENTRANT inside a callback; the call has no effect. FORKED in a forked child; the handle
///   is invalid. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_node_free(node: *mut NodeHandle) -> raftify_status {
    let end = |handle: &OpenNode| {
        let deadline = Instant::now().checked_add(JOIN).unwrap_or_else(Instant::now);
        handle.node.close(Duration::ZERO);
        let ended = handle.node.wait_closed(left(deadline));
        let machine_ended = handle.machine.as_ref().is_none_or(|machine| {
            machine.stop();
            machine.wait(left(deadline))
        });
        if ended && machine_ended {
            return Ok(());
        }
        Err(left_behind("a thread of the node"))
    };
    // SAFETY: NULL or a live node, given back once (preface of the header).
    unsafe { free(node, end) }
}
