//! The prepare step and the state quota for a state machine in pull form: the answers to PREPARE, and the state size.

use std::sync::Arc;

use raftify_engine::Result;
use raftify_engine::machine::MachineAnswer;
use raftify_engine::node::{CALL_MARKER_BYTES, CallMarker};
use raftify_engine::prepare::PrepareVerdict;

use crate::error::{ErrorObject, raftify_status};
use crate::node::{NodeHandle, OpenNode};
use crate::open_requests::Kind;
use crate::pointer::{call, invalid, place, slice};

/// Log the command unchanged.
pub const RAFTIFY_VERDICT_LOG: u32 = 0;
/// Log `data` instead of the command. It may exceed max_proposal_size by 4096 bytes. If it is larger, the
/// caller gets RAFTIFY_ERR_PROPOSAL_TOO_LARGE, and the rest of the batch is discarded and offered again.
pub const RAFTIFY_VERDICT_REWRITE: u32 = 1;
/// Return `data` as the result, without logging the command. A delayed copy of the command must be harmless.
pub const RAFTIFY_VERDICT_REPLY: u32 = 2;
/// Fail the command with RAFTIFY_ERR_APPLY_FAILED, as not committed. `data` is the UTF-8 error message.
pub const RAFTIFY_VERDICT_REJECT: u32 = 3;
/// Fail the command with RAFTIFY_ERR_QUOTA_EXCEEDED. Use it under RAFTIFY_PREPARE_FULL if the command frees
/// no space, or if it would exceed a quota. `data` is the UTF-8 error message, or empty for the library's.
pub const RAFTIFY_VERDICT_FULL: u32 = 4;
/// Keep the command on the leader until raftify_prepare_wake, or until its deadline.
pub const RAFTIFY_VERDICT_WAIT: u32 = 5;
/// Log `data`, which must not be empty, as a part of the command, and offer the command again in a PREPARE
/// of its own. Use it for a command that is too large for one entry, and end with RAFTIFY_VERDICT_REWRITE.
/// It needs prepare = always and library format 3, and all later commands of the batch must get
/// RAFTIFY_VERDICT_WAIT.
///
/// Every node gets each fragment as a command that has no result. Stage it, and apply the staged fragments
/// together with the command that completes them. An empty command or a RESTORE drops them. A snapshot
/// excludes them, and a durable state machine must not store an applied index at or above the first one.
pub const RAFTIFY_VERDICT_FRAGMENT: u32 = 6;
/// Like RAFTIFY_VERDICT_REPLY, but the leader does not first confirm with a majority that it still leads.
/// Use it only for a command that proves that its caller has received a RAFTIFY_VERDICT_REPLY from this
/// state machine in the same open transaction. See raftify_prepare_done_in_transaction.
pub const RAFTIFY_VERDICT_REPLY_IMMEDIATELY: u32 = 7;
/// Like RAFTIFY_VERDICT_REJECT, with the same difference and condition.
pub const RAFTIFY_VERDICT_REJECT_IMMEDIATELY: u32 = 8;

/// The number of bytes in the memory that raftify_call_marker_get returns.
pub const RAFTIFY_CALL_MARKER_SIZE: u32 = 128;
const _: () = assert!(RAFTIFY_CALL_MARKER_SIZE as usize == CALL_MARKER_BYTES);

fn unpack(mut rest: &[u8]) -> Result<Vec<PrepareVerdict>> {
    let truncated = || invalid("verdicts must not end within a verdict; check each length");
    let mut verdicts = Vec::new();
    while !rest.is_empty() {
        let (kind, after) = rest.split_first_chunk().ok_or_else(truncated)?;
        let (len, after) = after.split_first_chunk().ok_or_else(truncated)?;
        let len = usize::try_from(u32::from_le_bytes(*len)).unwrap_or(usize::MAX);
        let (data, after) = after.split_at_checked(len).ok_or_else(truncated)?;
        rest = after;
        verdicts.push(match u32::from_le_bytes(*kind) {
            RAFTIFY_VERDICT_LOG => PrepareVerdict::Log,
            RAFTIFY_VERDICT_REWRITE => PrepareVerdict::Rewrite(data.to_vec().into()),
            RAFTIFY_VERDICT_FRAGMENT => PrepareVerdict::Fragment(data.to_vec().into()),
            RAFTIFY_VERDICT_REPLY => PrepareVerdict::Reply(data.to_vec().into()),
            RAFTIFY_VERDICT_REJECT => PrepareVerdict::Reject(String::from_utf8_lossy(data).into_owned()),
            RAFTIFY_VERDICT_FULL if data.is_empty() => PrepareVerdict::Full,
            RAFTIFY_VERDICT_FULL => PrepareVerdict::OverQuota(String::from_utf8_lossy(data).into_owned()),
            RAFTIFY_VERDICT_WAIT => PrepareVerdict::Wait,
            RAFTIFY_VERDICT_REPLY_IMMEDIATELY => PrepareVerdict::Immediate(Ok(data.to_vec().into())),
            RAFTIFY_VERDICT_REJECT_IMMEDIATELY => {
                PrepareVerdict::Immediate(Err(String::from_utf8_lossy(data).into_owned()))
            }
            other => return Err(invalid(format!("verdict {other} is unknown; use one of RAFTIFY_VERDICT_*"))),
        });
    }
    Ok(verdicts)
}

fn answer(node: &OpenNode, request: u64, verdicts: &[u8], in_transaction: bool) -> Result<()> {
    let verdicts = unpack(verdicts)?;
    node.open().answered(request, &[Kind::Prepare])?;
    node.node().answer(MachineAnswer::Prepared { id: request, verdicts, in_transaction })
}

/// Answers PREPARE with one verdict for each command, in order. Any other number of verdicts stops the node.
///
/// request: the record's token.
/// verdicts, len: a sequence of { uint32 verdict; uint32 len; uint8 data[len] }, little-endian, without
///   padding; copied. `verdict` is one of RAFTIFY_VERDICT_*.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_prepare_done(
    node: *mut NodeHandle,
    request: u64,
    verdicts: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(node, error, |node| answer(node, request, slice(verdicts, len, "verdicts")?, false)) }
}

/// Like raftify_prepare_done, for a state machine that keeps a transaction open for later commands. Before
/// a planned leadership transfer or a stop, the leader waits up to "drain_timeout" for it to end. Meanwhile
/// each PREPARE has RAFTIFY_PREPARE_DRAINING, and commands of other transactions must get
/// RAFTIFY_VERDICT_WAIT. It needs prepare = always.
///
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.3.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_prepare_done_in_transaction(
    node: *mut NodeHandle,
    request: u64,
    verdicts: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(node, error, |node| answer(node, request, slice(verdicts, len, "verdicts")?, true)) }
}

/// Has the commands that got RAFTIFY_VERDICT_WAIT offered again, ahead of newer ones. This includes those
/// of a PREPARE that is still open.
///
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_prepare_wake(node: *mut NodeHandle, error: *mut *mut ErrorObject) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(node, error, |node| node.node().answer(MachineAnswer::Wake)) }
}

/// Returns the node's call marker, for a state machine that runs the application's code in a PREPARE. Before each
/// command, write { uint64 request; uint32 position; uint8 name[116] } to it, little-endian, without padding.
/// `request` is the record's token, `position` counts its commands from 0, and `name` is UTF-8, not empty, and padded
/// with zeros. The writes need no lock, and the call ends with the next one or with the answer to the PREPARE.
///
/// The leader then does not count as hung until shortly before that command's deadline, for at most 30 s more than
/// hung_program. A call that lasts a third of hung_program is named in the log and in the status. If the leader
/// gives up leadership during such a call, that command and its retries fail with RAFTIFY_ERR_TIMEOUT, as not
/// committed, and the rest of the batch goes to the next leader.
///
/// out: receives RAFTIFY_CALL_MARKER_SIZE writable bytes; owned, free with raftify_call_marker_free. They stay valid
///   after the node is freed.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_call_marker_get(
    node: *mut NodeHandle,
    out: *mut *mut u8,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands. The marker consists of atomic bytes, so it
    // may be written through a shared pointer.
    unsafe {
        call(node, error, |node| {
            let out = place(out, "out")?;
            *out = Arc::into_raw(node.node().call_marker()).cast_mut().cast();
            Ok(())
        })
    }
}

/// Frees a result of raftify_call_marker_get, once; NULL is ignored.
///
/// Threads: any. Blocks: no. Errors: none. Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_call_marker_free(marker: *mut u8) {
    if !marker.is_null() {
        // SAFETY: it came from Arc::into_raw in raftify_call_marker_get, and the caller gives it back once.
        drop(unsafe { Arc::from_raw(marker.cast_const().cast::<CallMarker>()) });
    }
}

/// Reports the size of the state, for the state quota and the status. Call it once after the start, and
/// before you answer each APPLY or RESTORE that has changed the size. In the push form, set the `state_size`
/// callback of raftify_machine instead.
///
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.2.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_report_state_size(
    node: *mut NodeHandle,
    bytes: u64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(node, error, |node| node.node().answer(MachineAnswer::StateSize(bytes))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_or_unknown_verdicts_are_rejected() {
        let packed = [&[2, 0, 0, 0, 2, 0, 0, 0][..], b"ok", &[5, 0, 0, 0, 0, 0, 0, 0]].concat();
        assert_eq!(unpack(&packed).unwrap(), [PrepareVerdict::Reply("ok".into()), PrepareVerdict::Wait]);
        for cut in (1..packed.len()).filter(|cut| *cut != 10) {
            assert!(unpack(&packed[..cut]).is_err(), "cut at {cut}");
        }
        assert!(unpack(&[99, 0, 0, 0, 0, 0, 0, 0]).is_err());
    }
}
