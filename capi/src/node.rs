//! `raftify_node`: the start, the status and the end of a node. Requests to a node are in
//! `requests`, the answers of its state machine in `answers`.

use std::collections::BTreeMap;
use std::ffi::c_char;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raftify_engine::machine_thread::MachineThread;
use raftify_engine::node::{Node, NodeOptions};
use raftify_engine::{Error, ErrorCode, Result, Runtime};

use crate::config::{copy, log_level, ConfigHandle};
use crate::error::{left_behind, raftify_status, ErrorObject};
use crate::machine::{CMachine, Machine};
use crate::open_requests::OpenRequests;
use crate::panic::{catch, refuse_in_callback};
use crate::pointer::{call, finish, free, hand_out, hand_out_json, invalid, live, place, slice, text, Handle};
use crate::queue::{Queue, QueueHandle};
use crate::requests::RAFTIFY_TIMEOUT_DEFAULT;
use crate::runtime::{RuntimeHandle, JOIN};
use crate::sink::{left, next_number, Ending, NodeSink};

/// The time that raftify_node_close leaves a node for its end when the caller names none.
const CLOSE: Duration = Duration::from_secs(5);
/// The time that stands for "no timeout" where a deadline is needed that a clock can still name.
const FOR_EVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A member of a cluster, which runs in this process.
pub struct NodeHandle(());

/// What belongs to a node's handle.
pub(crate) struct OpenNode {
    number: u64,
    node: Node,
    sink: Arc<NodeSink>,
    machine: Option<Arc<MachineThread>>,
    /// Keeps the runtime from being freed under the node.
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

/// An initial member of the cluster, or a node to be contacted.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Peer {
    /// Above 0.
    pub id: u64,
    /// host:port, UTF-8.
    pub addr: *const c_char,
    pub addr_len: usize,
}

/// Copies the list into a map. Refuses an id that is named twice.
pub(crate) unsafe fn peers(peers: *const Peer, count: usize) -> Result<BTreeMap<u64, String>> {
    // SAFETY: this function's own caller promises it.
    let list = unsafe { slice(peers, count, "peers") }?;
    let mut map = BTreeMap::new();
    for peer in list {
        // SAFETY: the header demands of each peer what it demands of every text.
        let addr = unsafe { text(peer.addr, peer.addr_len, "a peer's addr") }?;
        if map.insert(peer.id, addr.to_owned()).is_some() {
            return Err(invalid(format!("peers name id {} twice", peer.id)));
        }
    }
    Ok(map)
}

/// Opens the node's directory `<log_dir>/node-<id>`, checks it, and starts the node. After that the
/// node restores its own snapshot and listens, and reports this with a COMPLETION of token 0. Only
/// then does it serve: requests may come earlier, and wait. The directory and `peers` decide which
/// cluster the node joins or founds: see settings.md.
///
/// Records of the node may be in the queue before this call has returned. A thread that answers them
/// has to wait for `out`.
///
/// runtime, queue, config: borrowed for the call. The node keeps the queue itself alive, and copies
///   the settings; the runtime must be freed after the node.
/// node_id: above 0; in a cluster that is founded anew, at most 2^63 - 1, like all ids of `peers`.
/// raft_addr: host:port that other members dial; UTF-8, borrowed for the call.
/// peers, peer_count: the initial members of the cluster, this node included, and the same on each of
///   them; borrowed for the call. They count only while the directory is empty. A node that is not
///   among them waits until a member adds it.
/// peers_given: 1 says that `peers` is the list, even if it is empty. 0 says that the caller names no
///   peers (then peer_count must be 0): with an empty directory, node 1 then founds a cluster of one, and
///   any other node waits until a member adds it.
/// machine: push form of the state machine, copied; NULL: pull form (APPLY, SNAPSHOT and RESTORE
///   arrive in the queue). Its `destroy` runs exactly once, also if this call fails (see
///   raftify_machine).
/// out: receives the node on success; owned, free with raftify_node_free.
/// error: optional; receives an error object on failure.
/// Threads: any; not inside a callback. Blocks: while the directory is opened and read through.
///   Meanwhile other threads may call `wake`: it must not wait for the thread that makes this call.
/// Errors: INVALID_CONFIG, INVALID_ARGUMENT, STORAGE, DISK_FULL, CORRUPT_DATA, WRONG_DIRECTORY,
///   DIRECTORY_IN_USE, FORMAT_TOO_NEW, STATE_DIVERGED (the state machine's own state contains a
///   command that had another outcome here than on the majority; the message says how to replace
///   that state), TLS, CLOSED (the runtime has ended), REENTRANT, FORKED, INTERNAL. Since: ABI 1.
#[no_mangle]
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
    // The machine is taken first of all: from here on it is destroyed on every way out.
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
    let ending = Arc::new(Ending::new(Arc::clone(&queue), number, machine.is_some()));
    let machine = match machine {
        None => None,
        Some(machine) => {
            let ending = Arc::clone(&ending);
            Some(Arc::new(MachineThread::spawn(Box::new(machine), move || ending.machine_gone())?))
        }
    };
    let sink = Arc::new(NodeSink::new(queue, number, Arc::clone(&ending), machine.clone(), level));
    let started = catch(|| Node::start(&runtime, options, Arc::clone(&sink) as Arc<_>));
    match started {
        Ok(node) => {
            if let Some(machine) = &machine {
                machine.attach(node.clone());
            }
            Ok(OpenNode { number, node, sink, machine, _runtime: runtime })
        }
        Err(error) => {
            ending.cancel();
            if let Some(machine) = &machine {
                // The machine has no request yet, so that nothing holds it up: it is destroyed when
                // this returns.
                machine.stop();
                machine.wait(FOR_EVER);
            }
            Err(error)
        }
    }
}

/// Returns the number that records of this node carry as `source`. It is unique among all nodes and
/// clients of this process.
///
/// Returns: above 0; 0 for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: ABI 1.
#[no_mangle]
pub unsafe extern "C" fn raftify_node_number(node: *const NodeHandle) -> u64 {
    // SAFETY: NULL or a live node (preface of the header).
    unsafe { live(node) }.map_or(0, |node| node.number)
}

/// Returns the node's status as JSON: {"node_id", "addr", "role", "term", "leader_id",
/// "last_index", "commit_index", "applied_index", "snapshot_index", "voters", "learners",
/// "peers":{"2":{"addr", "match_index", "lag", "connected", "last_seen", "refused"}}, "error",
/// "uptime", "held_index", "durations":{"bounds", "sync":{"counts", "seconds"}, "commit":{"counts",
/// "seconds"}}}. "held_index" is the last index of the node's log at the time it was started. Where
/// versions of the state machine are in use, there is also "versions":{"in_force", "since_index",
/// "known":{"1":[1,2]}}: the versions that each member's program knows, as far as this node was told. It has
/// "refused" if the state machine could not go over to the version in force. "languages" is a text that is
/// there if the members' state machines run in different languages.
/// Once a member supports a library format above 1, there is "format":{"active", "since_index",
/// "supported":{"1":2}, "waiting_for":[3]}. "waiting_for" lists the members that block a newer format.
/// "durations" has histograms of the writes to the log, each with its sync, and of a leader's commits.
/// "bounds" are the upper bounds of their buckets in seconds. "counts" has a number for each of them, and
/// one for what is above the last; "seconds" is the sum.
/// Newer libraries may add keys.
///
/// "role" is "leader", "follower", "candidate", "learner", "waiting" (not a member yet), "removed" or
/// "stopped". "error" says what ended the node or keeps it from its cluster; otherwise it is null.
///
/// The status is that of a moment ago: right after a COMPLETION its indexes may be a little behind.
///
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, FORKED, INTERNAL.
///   Since: ABI 1.
#[no_mangle]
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
                .map_err(|e| Error::not_done(ErrorCode::Internal, format!("the status has no JSON form: {e}")))?;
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

/// Sets the least severe level for which records of RAFTIFY_EVENT_LOG are made from now on. The
/// levels have the names of the setting "log_level".
///
/// level: UTF-8, borrowed for the call.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, FORKED. Since: ABI 1.
#[no_mangle]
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
/// "snapshot_entries", "snapshot_bytes", "snapshot_interval" or "trailing_entries". Values are written as
/// for raftify_config_set. The change holds until the node ends.
///
/// name, value: UTF-8, borrowed for the call.
/// error: optional; receives an error object that names field, value and remedy.
/// Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, CLOSED, FORKED. Since: ABI 1.
#[no_mangle]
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

/// Begins to close the node. Pending requests end, with RAFTIFY_ERR_CLOSED if nothing else becomes
/// known of them, and CLOSED comes as the node's last record. A second call has no effect.
///
/// timeout_ms: the time that the node may take to end in order (finish a write, hand over
///   leadership); after it the node ends hard. -1: no limit, -2: 5 s.
/// Threads: any; not inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, REENTRANT, FORKED.
///   Since: ABI 1.
#[no_mangle]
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

/// Frees the node; NULL is ignored. A node that is still open is closed hard: its pending requests
/// end with RAFTIFY_ERR_CLOSED. For an end in order, call raftify_node_close first and drain the
/// queue until CLOSED.
///
/// Threads: any; not inside a callback. Blocks: until its threads have ended, at most 2 s.
/// Returns: 0; CLOSED if it was freed before; TIMEOUT if a thread had not ended (a write on a hung
///   disk, a callback that does not return): it is left behind and the handle is gone; REENTRANT
///   inside a callback: then nothing was done; FORKED in a forked child: the handle is gone.
///   Since: ABI 1.
#[no_mangle]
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
