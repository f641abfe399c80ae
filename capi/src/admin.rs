//! Admin requests, each for a node and for a client.

use raftify_engine::erasure::ErasureOptions;
use raftify_engine::request::{AdminCommand, Request};

use crate::client::{self, ClientHandle};
use crate::error::{ErrorObject, raftify_status};
use crate::node::NodeHandle;
use crate::requests;

/// Activates the next version of the state machine for all later commands. Every node applies each
/// command with the version that was active at that point in the log, including during replay. You cannot
/// go back to an older version. COMPLETION: this node's state machine has switched to the version, and
/// `index` is its applied index.
///
/// Every member must be available and support the version (see "versions" in raftify_config_set).
/// Otherwise nothing changes, and the request fails with RAFTIFY_ERR_MEMBERSHIP and a message that names
/// those members. It also fails while the members' states differ: see raftify_force_machine_version.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_set_machine_version(
    node: *mut NodeHandle,
    token: u64,
    version: u32,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        requests::submit(node, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::SetVersion(version))))
    }
}

/// Like raftify_set_machine_version, but sends the request to the cluster's leader.
///
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_set_machine_version(
    client: *mut ClientHandle,
    token: u64,
    version: u32,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        client::submit(client, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::SetVersion(version))))
    }
}

/// Like raftify_set_machine_version, but also activates the version while the members' states differ.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.7.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_force_machine_version(
    node: *mut NodeHandle,
    token: u64,
    version: u32,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        requests::submit(node, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::ForceVersion(version))))
    }
}

/// Like raftify_force_machine_version, but sends the request to the cluster's leader.
///
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.7.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_force_machine_version(
    client: *mut ClientHandle,
    token: u64,
    version: u32,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        client::submit(client, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::ForceVersion(version))))
    }
}

/// Sets the cluster's state quota to `bytes`, and enforces it. The value is replicated, and takes
/// precedence over the members' "state_quota" settings; 0 returns to those. COMPLETION: this node has the
/// new quota. The request fails with RAFTIFY_ERR_INVALID_ARGUMENT if the state machine reports no size,
/// or if a member does not support quotas yet.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_set_state_quota(
    node: *mut NodeHandle,
    token: u64,
    bytes: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { requests::submit(node, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::SetQuota(bytes)))) }
}

/// Like raftify_set_state_quota, but sends the request to the cluster's leader.
///
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_set_state_quota(
    client: *mut ClientHandle,
    token: u64,
    bytes: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { client::submit(client, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::SetQuota(bytes)))) }
}

/// Starts a full comparison of the members' states, at full speed. COMPLETION: the request is committed, and
/// `data` is {"index":N}. The comparison has finished once "verification" in raftify_node_status has a "last" whose
/// "started_index" is above that index. If a member computes no digests, the request fails with
/// RAFTIFY_ERR_MEMBERSHIP.
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_verify(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { requests::submit(node, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::Verify))) }
}

/// Like raftify_verify, but for a client.
///
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_verify(
    client: *mut ClientHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { client::submit(client, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::Verify))) }
}

/// Replaces the state of every other member with that of `source`. Each of them first saves its own state in
/// `backups/` in its directory. Commands wait on a node until it has the new state. COMPLETION: the repair is
/// committed, and `data` is {"index":N}. It continues even if nodes crash, and "repair" in raftify_node_status shows its progress.
///
/// The request fails with RAFTIFY_ERR_MEMBERSHIP if `source` is not a connected member, or if a member is known
/// not to support repairs.
///
/// token, timeout_ms, error: as for raftify_propose, but without a timeout "conf_change_request_timeout" applies.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_repair(
    node: *mut NodeHandle,
    token: u64,
    source: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { requests::submit(node, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::Repair(source)))) }
}

/// Like raftify_repair, but for a client.
///
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_repair(
    client: *mut ClientHandle,
    token: u64,
    source: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { client::submit(client, token, timeout_ms, error, || Ok(Request::Admin(AdminCommand::Repair(source)))) }
}

/// Removes deleted and overwritten data from every member's log and snapshots, while the cluster serves. The results that
/// sessions keep for retries are dropped too, so such a retry fails with RAFTIFY_ERR_RESULT_LOST. COMPLETION: the erasure is
/// committed, and `data` is {"index":N}. It continues even if nodes crash, and "erasure" in raftify_node_status shows its
/// progress.
///
/// The request fails with RAFTIFY_ERR_MEMBERSHIP if the state machine has no snapshots, or if a connected member runs an
/// older release.
///
/// delete_saved_states: unless it is 0, the members also delete the states that they have saved in `backups/`.
/// skip_archiver: unless it is 0, they delete entries that an archiver has yet to read, instead of waiting for it.
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_erase(
    node: *mut NodeHandle,
    token: u64,
    delete_saved_states: u32,
    skip_archiver: u32,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { requests::submit(node, token, timeout_ms, error, || Ok(erasure(delete_saved_states, skip_archiver))) }
}

/// Like raftify_erase, but for a client.
///
/// token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
///   30 s.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_erase(
    client: *mut ClientHandle,
    token: u64,
    delete_saved_states: u32,
    skip_archiver: u32,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { client::submit(client, token, timeout_ms, error, || Ok(erasure(delete_saved_states, skip_archiver))) }
}

fn erasure(delete_saved_states: u32, skip_archiver: u32) -> Request {
    let options = ErasureOptions { deletes_saved_states: delete_saved_states != 0, skips_archiver: skip_archiver != 0 };
    Request::Admin(AdminCommand::Erase(options))
}

/// Stops reporting this node's replaced states. While the members' states differ, a node saves its own state in
/// `backups/` before it catches up from another group's snapshot. It lists that backup in "replaced_states" in
/// raftify_node_status, also after a restart, until you call this function. The backups stay. COMPLETION: `data` is
/// the acknowledged list, [{"index", "source", "backup"}].
///
/// token, timeout_ms, error: as for raftify_propose.
/// Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
///   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.3.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_acknowledge_replaced_states(
    node: *mut NodeHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { requests::submit(node, token, timeout_ms, error, || Ok(Request::AcknowledgeReplacedStates)) }
}

/// Like raftify_acknowledge_replaced_states, for the node that replies. Only the client's own addresses are asked.
///
/// token, timeout_ms, error: as for raftify_client_propose.
/// Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
///   CLOSED, FORKED. Since: 0.3.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_client_acknowledge_replaced_states(
    client: *mut ClientHandle,
    token: u64,
    timeout_ms: i64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { client::submit(client, token, timeout_ms, error, || Ok(Request::AcknowledgeReplacedStates)) }
}
