//! `raftify_client`: a client that uses a cluster without being a member.

use std::ffi::c_char;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftify_engine::client::{Client, ClientOptions};
use raftify_engine::credentials::Credentials;
use raftify_engine::request::{Query, Request};
use raftify_engine::transport::TlsFiles;
use raftify_engine::{Result, Runtime};

use crate::config::{ConfigHandle, Settings, copy};
use crate::error::{ErrorObject, left_behind, raftify_status};
use crate::panic::catch;
use crate::pointer::{
    Handle, call, finish, free, hand_out, hand_out_json, invalid, live, place, slice, text, timeout, token,
};
use crate::queue::QueueHandle;
use crate::requests::{MemberChange, changes, query, row, transferee};
use crate::runtime::{JOIN, RuntimeHandle};
use crate::sink::{ClientQueueSink, Shutdown, next_number};

/// The timeout for `RAFTIFY_TIMEOUT_DEFAULT` in a client that was created without settings.
const DEFAULT: Duration = Duration::from_secs(5);

/// A client of a cluster. It finds the leader, follows leader changes, and retries requests that are
/// known not to have taken effect.
///
/// A client is bound to the first cluster that it reaches. It sends no requests to a node of another
/// cluster, and reports that node's address in a RAFTIFY_EVENT_LOG record. If all nodes belong to another
/// cluster, because it was bootstrapped again or restored during the client's lifetime, requests fail
/// with RAFTIFY_ERR_CLUSTER_MISMATCH. Create a new client in that case.
pub struct ClientHandle(());

/// The state behind a client handle.
pub(crate) struct OpenClient {
    number: u64,
    pub(crate) client: Client,
    shutdown: Arc<Shutdown>,
    /// Prevents the runtime from being freed while the client exists.
    _runtime: Arc<Runtime>,
}

impl Handle for ClientHandle {
    const NAME: &'static str = "client";
    type Object = OpenClient;

    fn poison(client: &OpenClient) {
        client.client.close();
    }
}

pub(crate) unsafe fn submit(
    client: *mut ClientHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
    request: impl FnOnce() -> Result<Request>,
) -> raftify_status {
    // SAFETY: passed on to our caller.
    unsafe { call(client, error, |client| client.client.submit(self::token(token)?, request()?, timeout(timeout_ms)?)) }
}

/// Creates a client. It connects on its first request.
///
/// runtime, queue: borrowed for the call. The client keeps the queue alive. Free the client before the
///   runtime.
/// addrs: the host:port of one or more members, comma-separated; UTF-8, copied.
/// out: receives the client on success; owned, free with raftify_client_free.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, INVALID_CONFIG, CLOSED (the runtime has
///   shut down), FORKED, INTERNAL. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_new(
    runtime: *mut RuntimeHandle,
    queue: *mut QueueHandle,
    addrs: *const c_char,
    len: usize,
    out: *mut *mut ClientHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: passed on to our caller.
    let made = || unsafe { make(runtime, queue, None, addrs, len, out) };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(made), error) }
}

/// Like raftify_client_new, but takes settings. "token", "secret", their files and "insecure" override the
/// environment variables (see raftify_config_set). "tls_cert", "tls_key", "tls_ca" and "tls_server_name" are
/// needed if the cluster uses certificates. "request_timeout" sets the timeout for RAFTIFY_TIMEOUT_DEFAULT.
/// Once no member has reported a leader for "leader_timeout" seconds, commands and reads fail within about
/// two seconds, whatever their own timeouts are.
/// "connect_to" is a host:port that is dialled in place of the first of `addrs`, whose name the certificate must
/// still have. With it, a node behind NAT can call itself at its "listen_addr".
/// "session" is described below. All other settings are ignored.
///
/// With "session" set to "true", each command from raftify_client_propose is applied at most once,
/// however often it is retried. The client retries until the deadline, even if the command may already
/// have been applied, and gets the original result. The first command opens the session, and
/// raftify_client_free closes it. The cluster keeps the 4096 most recently used sessions. Each session
/// has up to 1024 commands in flight, counted from the oldest unanswered one; the rest wait. The cluster
/// keeps a command's outcome for as long as the client waits for it. Every node must run a library
/// version that supports sessions.
///
/// config: borrowed for the call; the client keeps a copy. Other arguments: as for raftify_client_new.
/// Threads: any. Blocks: while it reads the certificate files. Errors: those of raftify_client_new,
///   plus INVALID_CONFIG (a timeout of 0, or an unusable token or secret) and TLS (an unusable file), which both name the field.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_new_with(
    runtime: *mut RuntimeHandle,
    queue: *mut QueueHandle,
    config: *const ConfigHandle,
    addrs: *const c_char,
    len: usize,
    out: *mut *mut ClientHandle,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let made = || {
        // SAFETY: NULL or a live config (preface of the header).
        let settings = copy(&*unsafe { live(config) }?);
        // SAFETY: passed on to our caller.
        unsafe { make(runtime, queue, Some(settings), addrs, len, out) }
    };
    // SAFETY: `error` is NULL or writable (preface of the header).
    unsafe { finish(catch(made), error) }
}

unsafe fn make(
    runtime: *mut RuntimeHandle,
    queue: *mut QueueHandle,
    settings: Option<Settings>,
    addrs: *const c_char,
    len: usize,
    out: *mut *mut ClientHandle,
) -> Result<()> {
    // SAFETY: NULL or writable (preface of the header).
    let out = unsafe { place(out, "out") }?;
    // SAFETY: each is NULL or a live handle (preface of the header).
    let (runtime, queue) = unsafe { (live(runtime)?, live(queue)?) };
    // SAFETY: NULL or `len` bytes (preface of the header).
    let addrs = unsafe { text(addrs, len, "addrs") }?;
    let addrs: Vec<String> =
        addrs.split(',').map(str::trim).filter(|addr| !addr.is_empty()).map(str::to_owned).collect();
    if addrs.is_empty() {
        return Err(invalid("addrs is empty; pass at least one member as host:port"));
    }
    let options = match settings {
        Some(Settings { config, session, leader_timeout, connect_to, .. }) => {
            config.timeouts()?;
            ClientOptions {
                tls: config.tls,
                credentials: config.credentials,
                default_timeout: config.request_timeout,
                leader_timeout,
                session,
                connect_to,
            }
        }
        None => ClientOptions {
            tls: TlsFiles::default(),
            credentials: Credentials::default(),
            default_timeout: DEFAULT,
            leader_timeout: None,
            session: false,
            connect_to: None,
        },
    };
    let (runtime, queue, number) = (Arc::clone(&*runtime), Arc::clone(&*queue), next_number());
    let shutdown = Arc::new(Shutdown::new(Arc::clone(&queue), number, false));
    let sink = Arc::new(ClientQueueSink { queue, number, shutdown: Arc::clone(&shutdown) });
    let client = Client::new(&runtime, addrs, &options, sink)?;
    *out = hand_out(OpenClient { number, client, shutdown, _runtime: runtime });
    Ok(())
}

/// Returns the number that identifies this client in the `source` field of its records. It is unique
/// among all nodes and clients in this process.
///
/// Returns: a number greater than 0, or 0 for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_number(client: *const ClientHandle) -> u64 {
    // SAFETY: NULL or a live client (preface of the header).
    unsafe { live(client) }.map_or(0, |client| client.number)
}

/// Like raftify_propose, but sends the command to the cluster's leader. COMPLETION: `data` is the result
/// that the leader's state machine returned.
///
/// Without a session (see raftify_client_new_with), the client retries only if the command is known not
/// to have been applied. With a session, it can always retry. If the cluster evicts the session while
/// the outcome of an attempt is unknown, there is no way to tell whether the command was applied, and it
/// fails with RAFTIFY_ERR_SESSION_EXPIRED. A command that is known not to have been applied is retried
/// in a new session instead.
///
/// token: 1 to 2^63 - 1.
/// data: copied; may be NULL if len is 0.
/// timeout_ms: milliseconds, RAFTIFY_TIMEOUT_NONE or RAFTIFY_TIMEOUT_DEFAULT (5 s).
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_propose(
    client: *mut ClientHandle,
    token: u64,
    data: *const u8,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        submit(client, token, timeout_ms, error, || {
            Ok(Request::Propose(Bytes::copy_from_slice(slice(data, len, "data")?)))
        })
    }
}

/// Proposes several commands, each as with raftify_client_propose. Either all are accepted or none is.
/// They are sent in order, but a command that is retried may end up after later ones.
///
/// first_token, data, len, lens, count: as for raftify_propose_row.
/// timeout_ms, error: as for raftify_client_propose; they apply to the whole batch.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_propose_row(
    client: *mut ClientHandle,
    first_token: u64,
    data: *const u8,
    len: usize,
    lens: *const u64,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(client, error, |client| {
            let timeout = timeout(timeout_ms)?;
            let (data, lens) = (slice(data, len, "data")?, slice(lens, count, "lens")?);
            client.client.propose_many(row(first_token, data, lens)?, timeout)
        })
    }
}

/// Like raftify_client_propose_row, for the commands of separate calls. An overloaded leader admits them
/// one by one, whereas it admits all commands of raftify_client_propose_row together.
///
/// first_token, data, len, lens, count, timeout_ms, error: as for raftify_client_propose_row.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.7.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_propose_each_row(
    client: *mut ClientHandle,
    first_token: u64,
    data: *const u8,
    len: usize,
    lens: *const u64,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(client, error, |client| {
            let timeout = timeout(timeout_ms)?;
            let (data, lens) = (slice(data, len, "data")?, slice(lens, count, "lens")?);
            client.client.propose_each(row(first_token, data, lens)?, timeout)
        })
    }
}

/// Like raftify_client_propose, but always uses a session, regardless of the "session" setting. The
/// command is applied at most once, however often it is retried. This lets one client send commands both
/// with and without a session.
///
/// token, data, len, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_propose_in_session(
    client: *mut ClientHandle,
    token: u64,
    data: *const u8,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(client, error, |client| {
            let command = (self::token(token)?, Bytes::copy_from_slice(slice(data, len, "data")?));
            client.client.propose_in_session(vec![command], timeout(timeout_ms)?)
        })
    }
}

/// Proposes several commands, each as with raftify_client_propose_in_session. Pass them as for
/// raftify_client_propose_row. They are sent in order.
///
/// first_token, data, len, lens, count, timeout_ms, error: as for raftify_client_propose_row.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_propose_in_session_row(
    client: *mut ClientHandle,
    first_token: u64,
    data: *const u8,
    len: usize,
    lens: *const u64,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(client, error, |client| {
            let timeout = timeout(timeout_ms)?;
            let (data, lens) = (slice(data, len, "data")?, slice(lens, count, "lens")?);
            client.client.propose_in_session(row(first_token, data, lens)?, timeout)
        })
    }
}

/// Like raftify_query, but runs the query on any node. The client may switch nodes during a watch.
/// RAFTIFY_TIMEOUT_DEFAULT is 5 s even for a watch, for which 30 s is a better timeout.
///
/// data, len, not_before, seen: as for raftify_query.
/// token, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED; in the COMPLETION those of raftify_query. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_query(
    client: *mut ClientHandle,
    token: u64,
    data: *const u8,
    len: usize,
    not_before: u64,
    seen: *const u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(client, token, timeout_ms, error, || query(data, len, not_before, seen)) }
}

/// Runs a query on the current state of one member, which does not contact the others. It works without a
/// majority, but the result may be out of date, even compared with an earlier result or with this client's
/// own writes.
///
/// data, len: as for raftify_query.
/// token, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED; in the COMPLETION those of raftify_query. Since: 0.4.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_query_stale(
    client: *mut ClientHandle,
    token: u64,
    data: *const u8,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        submit(client, token, timeout_ms, error, || {
            let data = Bytes::copy_from_slice(slice(data, len, "data")?);
            Ok(Request::Query(Query { data, stale: true, ..Query::default() }))
        })
    }
}

/// Runs several queries, each as with raftify_client_query without `seen`. Either all are accepted or none is. They
/// share a message to the node, but each has its own COMPLETION, in any order, and can be withdrawn separately.
///
/// first_token, data, len, lens, count: as for raftify_propose_row.
/// stale: nonzero to run them as with raftify_client_query_stale.
/// timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED; in the COMPLETION those of raftify_query. Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_query_row(
    client: *mut ClientHandle,
    first_token: u64,
    data: *const u8,
    len: usize,
    lens: *const u64,
    count: usize,
    stale: i32,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(client, error, |client| {
            let timeout = timeout(timeout_ms)?;
            let (data, lens) = (slice(data, len, "data")?, slice(lens, count, "lens")?);
            let queries = row(first_token, data, lens)?.into_iter();
            let queries = queries.map(|(token, data)| (token, Query { data, stale: stale != 0, ..Query::default() }));
            client.client.query_each(queries.collect(), timeout)
        })
    }
}

/// Like raftify_reserve_id, but sends the request to the cluster's leader. COMPLETION: `data` is a ticket
/// as JSON.
///
/// addr: UTF-8, copied; empty if it is not known yet.
/// token, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_reserve_id(
    client: *mut ClientHandle,
    token: u64,
    addr: *const c_char,
    addr_len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        submit(client, token, timeout_ms, error, || {
            Ok(Request::ReserveId { addr: text(addr, addr_len, "addr")?.to_owned() })
        })
    }
}

/// Like raftify_change_members, but sends the request to the cluster's leader.
///
/// changes, count: at least one change; copied, including the addresses.
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_change_members(
    client: *mut ClientHandle,
    token: u64,
    changes: *const MemberChange,
    count: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands, also those within the
    // changes.
    unsafe { submit(client, token, timeout_ms, error, || Ok(Request::ChangeMembers(self::changes(changes, count)?))) }
}

/// Like raftify_transfer_leader, but sends the request to the cluster's leader.
///
/// to: the id of the next leader, or 0 for the up-to-date voter with the highest priority.
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_transfer_leader(
    client: *mut ClientHandle,
    token: u64,
    to: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(client, token, timeout_ms, error, || Ok(Request::TransferLeader(transferee(to)))) }
}

/// Like raftify_snapshot, but takes the snapshot on the node that the client contacts. That is usually
/// the leader, once the client has found it.
///
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   600 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_snapshot(
    client: *mut ClientHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(client, token, timeout_ms, error, || Ok(Request::Snapshot)) }
}

/// Writes a backup of the cluster to a new file. The backup is a snapshot from the first member that
/// provides one, and includes everything that was acknowledged before this call. The file name ends in
/// ".part" until the file is complete, verified and synced. COMPLETION: `data` is JSON
/// {"index", "term", "size", "path"}.
///
/// path: must not exist yet; UTF-8, copied.
/// timeout_ms: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT sets no deadline. Instead, the
///   request fails after 30 s without progress.
/// token, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_backup(
    client: *mut ClientHandle,
    token: u64,
    path: *const c_char,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let begin = |client: &OpenClient| {
        // SAFETY: NULL or `len` bytes (preface of the header).
        let path = unsafe { text(path, len, "path") }?;
        client.client.backup(self::token(token)?, path.into(), timeout(timeout_ms)?)
    };
    // SAFETY: each is NULL or as the preface of the header demands.
    unsafe { call(client, error, begin) }
}

/// Reads committed log entries for continuous backup. It needs the same role as a backup. The client keeps
/// a stream open to one member, and tries the others if that fails. Make one call at a time.
///
/// COMPLETION: `data` is one chunk (see raftify_inspect_chunk) with about 4 MiB of commands at most. The call
/// does not wait for new entries. If there are none, the chunk is empty and comes after a linearizable read.
/// HISTORY_LOST means that no reachable member still has the first entry, and INVALID_ARGUMENT that it is
/// beyond the end of the log. `index` is 1 if the chunk came over a new stream. The
/// nodes may then have returned from older copies of their disks, so read your last entry again and compare it.
///
/// first_index: the index of the first entry, or 0 to begin after all entries that are committed now.
/// token, timeout_ms, error: as for raftify_client_backup.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.4.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_read_log(
    client: *mut ClientHandle,
    token: u64,
    first_index: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let begin = |client: &OpenClient| client.client.read_log(self::token(token)?, first_index, timeout(timeout_ms)?);
    // SAFETY: each is NULL or as the preface of the header demands.
    unsafe { call(client, error, begin) }
}

/// Requests the status of the first member that responds. COMPLETION: `data` is the same JSON as from
/// raftify_node_status, without "held_index" and "durations". A node that has not joined a cluster is chosen
/// only if no member responds. Its role is "waiting", and its status does not describe the cluster.
///
/// token, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_status(
    client: *mut ClientHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { submit(client, token, timeout_ms, error, || Ok(Request::Status)) }
}

/// Like raftify_client_status, but also asks the members that the client has discovered. Use it for questions
/// about the cluster, because it keeps working after the nodes in `addrs` have been replaced.
///
/// token, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.8.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_member_status(
    client: *mut ClientHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let begin = |client: &OpenClient| client.client.member_status(self::token(token)?, timeout(timeout_ms)?);
    // SAFETY: each is NULL or as the preface of the header demands.
    unsafe { call(client, error, begin) }
}

/// Returns every address that the client may use, as a JSON array: those that it was created with, and then
/// those of the members that it has discovered. It contacts no node.
///
/// out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
/// len: optional; receives its length without the NUL.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, FORKED. Since: 0.8.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_known_addrs(
    client: *mut ClientHandle,
    out: *mut *mut c_char,
    len: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(client, error, |client| hand_out_json(out, len, || Ok(client.client.known_addrs().into()))) }
}

/// Like raftify_send_message, but delivers the Raft message to the first node that responds.
///
/// message: an encoded eraftpb.Message of len bytes.
/// token, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_send_message(
    client: *mut ClientHandle,
    token: u64,
    message: *const u8,
    len: usize,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        submit(client, token, timeout_ms, error, || Ok(Request::Message(slice(message, len, "message")?.to_vec())))
    }
}

/// Withdraws a request whose result you no longer need. The client stops retrying it. It still gets its
/// COMPLETION, with RAFTIFY_ERR_CLOSED unless it has already been answered. A request that was already
/// sent may still take effect. In a session, it can no longer be applied once a later command has been.
///
/// token: the request's token; ignored if it is not pending.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_withdraw(
    client: *mut ClientHandle,
    token: u64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    let withdraw = |client: &OpenClient| {
        client.client.withdraw(self::token(token)?);
        Ok(())
    };
    // SAFETY: each is NULL or as the preface of the header demands.
    unsafe { call(client, error, withdraw) }
}

/// Frees the client; NULL is ignored. Pending requests complete with RAFTIFY_ERR_CLOSED, and the CLOSED
/// record follows.
///
/// Threads: any; not inside a callback. Blocks: until CLOSED is in the queue, for at most 2 s.
/// Returns: 0 on success. CLOSED if the client was already freed. TIMEOUT if the CLOSED record did not
///   arrive in time; the handle is invalid. REENTRANT inside a callback; the call has no effect. FORKED
///   in a forked child; the handle is invalid. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_free(client: *mut ClientHandle) -> raftify_status {
    let end = |handle: &OpenClient| {
        handle.client.close();
        if handle.shutdown.wait(JOIN) {
            return Ok(());
        }
        Err(left_behind("the client"))
    };
    // SAFETY: NULL or a live client, given back once (preface of the header).
    unsafe { free(client, end) }
}
