//! The functions that a pull-form state machine calls to answer the requests in its node's queue.

use std::ffi::c_char;

use raftify_engine::machine::{BatchTime, MachineAnswer, Outcome};
use raftify_engine::{Committed, Error, ErrorCode, Result};

use crate::error::{ErrorObject, raftify_status};
use crate::machine::{borrowed_outcome, outcome};
use crate::node::{NodeHandle, OpenNode};
use crate::open_requests::Kind;
use crate::pointer::{call, invalid, place, slice, slice_mut, words};

/// The outcome of one command: its result or its failure.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct MachineOutcome {
    /// The index of the command's entry. For 0, see RAFTIFY_EVENT_QUERY.
    pub index: u64,
    /// The result for the proposer, as bytes. If `failed` is nonzero, this is a UTF-8 error message
    /// instead.
    pub data: *const u8,
    pub len: usize,
    /// Nonzero if the command failed. It must then fail in the same way on every node.
    pub failed: i32,
    /// Must be 0.
    pub reserved: u32,
}

/// Answers APPLY: the state machine has applied the whole batch, in order.
///
/// request: the record's token.
/// outcomes, count: the outcome of every command that failed or was `wanted`, in ascending index order;
///   copied, including the data that they point to.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_apply_done(
    node: *mut NodeHandle,
    request: u64,
    outcomes: *const MachineOutcome,
    count: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands, also the pointers
    // within the outcomes.
    unsafe {
        call(node, error, |node| {
            let copy =
                |o: &MachineOutcome| Ok((o.index, outcome(o.failed, slice(o.data, o.len, "an outcome's data")?)));
            let outcomes = slice(outcomes, count, "outcomes")?.iter().map(copy).collect::<Result<Vec<_>>>()?;
            answer_batch(node, request, MachineAnswer::Applied { id: request, outcomes }, None)
        })
    }
}

/// Unless the application has `reported` the batch's times, it counts as running since it was drained.
fn answer_batch(node: &OpenNode, request: u64, answer: MachineAnswer, reported: Option<BatchTime>) -> Result<()> {
    let elapsed = node.open().answered_after(request, &[Kind::Apply])?;
    let duration = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    node.node().answer_batch(answer, reported.unwrap_or(BatchTime { duration, run_time: duration }))
}

/// Removes the first `N` bytes, which encode one number, and returns them.
fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N]> {
    let (first, after) = rest.split_first_chunk::<N>().ok_or_else(|| invalid("the outcomes buffer is truncated"))?;
    *rest = after;
    Ok(*first)
}

pub(crate) fn unpack(packed: &[u8]) -> Result<Vec<(u64, Outcome)>> {
    unpack_with(packed, outcome)
}

/// Splits packed outcomes. `convert` gets the failure flag and the data of each.
fn unpack_with<'a, T>(mut rest: &'a [u8], convert: impl Fn(i32, &'a [u8]) -> T) -> Result<Vec<(u64, T)>> {
    let mut outcomes = Vec::new();
    while !rest.is_empty() {
        let index = u64::from_le_bytes(take(&mut rest)?);
        let failed = u32::from_le_bytes(take(&mut rest)?);
        let len = usize::try_from(u32::from_le_bytes(take(&mut rest)?)).unwrap_or(usize::MAX);
        let (data, after) = rest
            .split_at_checked(len)
            .ok_or_else(|| invalid(format!("the outcome at index {index} extends beyond the end of the buffer")))?;
        rest = after;
        outcomes.push((index, convert(i32::from(failed != 0), data)));
    }
    Ok(outcomes)
}

/// SAFETY: every pointer is NULL or as the preface of the header demands.
unsafe fn answer_packed(
    node: *mut NodeHandle,
    request: u64,
    outcomes: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
    answer: fn(u64, Vec<(u64, Outcome)>) -> MachineAnswer,
) -> raftify_status {
    // SAFETY: guaranteed by the caller (see above).
    unsafe {
        call(node, error, |node| {
            let outcomes = unpack(slice(outcomes, len, "outcomes")?)?;
            answer_batch(node, request, answer(request, outcomes), None)
        })
    }
}

/// Like raftify_apply_done, but takes the outcomes packed into one buffer. The buffer is a sequence of
/// { uint64 index; uint32 failed; uint32 len; uint8 data[len] }, little-endian, without padding.
///
/// outcomes, len: copied.
/// request, error: as for raftify_apply_done.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_apply_done_packed(
    node: *mut NodeHandle,
    request: u64,
    outcomes: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: guaranteed by the caller.
    unsafe {
        answer_packed(node, request, outcomes, len, error, |id, outcomes| MachineAnswer::Applied { id, outcomes })
    }
}

/// Like raftify_apply_done_packed, for an application that delivers results to its proposers itself.
/// Every command in the batch that has a `token` and is missing from `outcomes` counts as answered by
/// the application: its proposal is finished, and its token gets no COMPLETION. (A proposal that failed
/// earlier, for example by timing out, has already had its COMPLETION.) This saves each result a round
/// trip through the library.
///
/// outcomes, len: copied.
/// request, error: as for raftify_apply_done.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_apply_told_packed(
    node: *mut NodeHandle,
    request: u64,
    outcomes: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: guaranteed by the caller.
    unsafe {
        answer_packed(node, request, outcomes, len, error, |id, outcomes| MachineAnswer::AppliedAndTold {
            id,
            outcomes,
        })
    }
}

/// Like raftify_apply_told_packed, and reports how long the batch took. Use it if the state machine shares an
/// event loop with other work, so that the leader does not take the wait for that work as the cost of the commands.
/// With the other functions, a batch counts as running from when it was drained.
///
/// duration_us: the microseconds from when the state machine began the batch until it finished.
/// run_us: the part of that in which it ran the commands.
/// request, outcomes, len, error: as for raftify_apply_told_packed.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.8.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_apply_told_timed(
    node: *mut NodeHandle,
    request: u64,
    outcomes: *const u8,
    len: usize,
    duration_us: u64,
    run_us: u64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let outcomes = unpack(slice(outcomes, len, "outcomes")?)?;
            let time = BatchTime { duration: duration_us, run_time: run_us.min(duration_us) };
            answer_batch(node, request, MachineAnswer::AppliedAndTold { id: request, outcomes }, Some(time))
        })
    }
}

/// Answers QUERY.
///
/// token: the record's token. The answer is ignored if the query was already answered, or if no caller
///   is waiting for it any more.
/// failed: 0 if `data` is the answer. Otherwise `data` is a UTF-8 error message for the query's sender.
/// data, len: copied; may be NULL if len is 0. An answer is limited to 64 MiB minus 64 bytes. If it is
///   larger, the query fails with RAFTIFY_ERR_RESULT_LOST. If max_reply_bytes has no room for it now, the
///   query is repeated later with a new token.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_answer(
    node: *mut NodeHandle,
    token: u64,
    failed: i32,
    data: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            node.node().answer_queries([(token, borrowed_outcome(failed, slice(data, len, "data")?))])
        })
    }
}

/// Answers several QUERY records, each as with raftify_answer. The node's thread is woken once, and the answers for
/// one client can share a message.
///
/// answers, len: packed as for raftify_apply_done_packed, with each record's token in place of the index; copied.
///   If the buffer is malformed, no query is answered.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.10.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_answer_packed(
    node: *mut NodeHandle,
    answers: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            node.node().answer_queries(unpack_with(slice(answers, len, "answers")?, borrowed_outcome)?)
        })
    }
}

/// Answers a QUERY without running it, because other queries have delayed it for longer than its record allows. Its
/// caller is told that the node is overloaded. A watched query is repeated later.
///
/// token: the record's token. With 0, the node only notes in its status that it is overloaded; use that for a query
///   that did not go through the library.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.7.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_skip_query(
    node: *mut NodeHandle,
    token: u64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe { call(node, error, |node| node.node().answer(MachineAnswer::QuerySkipped { id: token })) }
}

/// Delivers the result of one `wanted` command before its APPLY is answered. Use it for large results, which would
/// otherwise all be in memory until the batch ends. The answer to the APPLY must have no outcome for this command.
///
/// request: the record's token.
/// index: the index of the command's entry.
/// data, len: copied; may be NULL if len is 0. If unread replies leave no room for it in max_reply_bytes, the
///   command's caller gets RAFTIFY_ERR_RESULT_LOST.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.3.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_apply_result(
    node: *mut NodeHandle,
    request: u64,
    index: u64,
    data: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let result = slice(data, len, "data")?;
            node.open().check(request, Kind::Apply)?;
            node.node().command_result(request, index, result)
        })
    }
}

/// Marks the failure of one command as doubtful, before its APPLY is answered. Use it if the process may have caused
/// the failure instead of the command, as with a closed connection. Report the failure in the answer as usual, and do not
/// deliver it to the proposer yourself.
///
/// The proposer gets the failure once the other voters have failed too, and otherwise an unknown outcome. If the command
/// succeeds on a voter with the same "code_id" and "store_code_id", this node stops with RAFTIFY_ERR_STATE_DIVERGED, and
/// applies the command again at its next start.
///
/// request: the record's token.
/// index: the index of the command's entry.
/// error: optional; receives an error object on failure.
/// Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
///   Since: 0.8.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_apply_doubtful(
    node: *mut NodeHandle,
    request: u64,
    index: u64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            node.open().check(request, Kind::Apply)?;
            node.node().answer(MachineAnswer::Doubtful { index })
        })
    }
}

/// Writes the next chunk of the state in response to SNAPSHOT. Chunks can have any size, but 64 KiB or
/// more works best.
///
/// request: the record's token.
/// data: copied or written before the call returns; may be NULL if len is 0.
/// error: optional; receives an error object on failure.
/// Threads: any, one at a time per request. Blocks: may wait for the disk.
/// Errors: STORAGE, DISK_FULL, INVALID_ARGUMENT (also if no such request is open), CLOSED, FORKED.
///   After an error, call raftify_snapshot_done with `failed` set. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_snapshot_chunk(
    node: *mut NodeHandle,
    request: u64,
    data: *const u8,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let data = slice(data, len, "data")?;
            node.open().check(request, Kind::Snapshot)?;
            node.node().snapshot_chunk(request, data)
        })
    }
}

/// Finishes the response to SNAPSHOT: either the state is complete, or the state machine could not
/// produce it. After a failure, the node keeps running and requests another snapshot later.
///
/// request: the record's token.
/// failed: 0 if the state is complete. Otherwise `reason` explains the failure.
/// reason: UTF-8, copied; invalid bytes are replaced.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: may wait for the disk. Errors: STORAGE, DISK_FULL, INVALID_ARGUMENT (also
///   if no such request is open), CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_snapshot_done(
    node: *mut NodeHandle,
    request: u64,
    failed: i32,
    reason: *const c_char,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let reason = words(reason, len, "reason")?;
            let result = if failed == 0 { Ok(()) } else { Err(reason) };
            node.open().answered(request, &[Kind::Snapshot])?;
            node.node().snapshot_done(request, result)
        })
    }
}

/// Reads part of the state while a RESTORE request is open. The bytes are verified as they are read.
///
/// request: the record's token.
/// offset: the position to read from.
/// out: borrowed for the call; receives up to `capacity` bytes. `capacity` must be greater than 0.
/// n: receives the number of bytes read, or 0 at the end. Short reads can occur before the end.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: on disk I/O. Errors: CORRUPT_DATA, STORAGE, INVALID_ARGUMENT (also if no
///   such request is open), CLOSED, FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_restore_read(
    node: *mut NodeHandle,
    request: u64,
    offset: u64,
    out: *mut u8,
    capacity: usize,
    n: *mut usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let n = place(n, "n")?;
            let out = slice_mut(out, capacity, "out")?;
            if out.is_empty() {
                return Err(invalid("capacity is 0"));
            }
            node.open().check(request, Kind::Restore)?;
            *n = node.node().restore_read(request, offset, out)?;
            Ok(())
        })
    }
}

/// Answers RESTORE: the state machine now holds the state of that snapshot.
///
/// request: the record's token.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_restore_done(
    node: *mut NodeHandle,
    request: u64,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            node.open().answered(request, &[Kind::Restore])?;
            node.node().answer(MachineAnswer::Restored { id: request })
        })
    }
}

/// Answers APPLY, PREPARE, RESTORE or DIGEST when the state machine itself has failed, rather than a command: for example,
/// on a disk or memory error. The node stops, and its CLOSED record carries RAFTIFY_ERR_MACHINE_FAILED
/// with this reason.
///
/// Skip any requests that are already in the queue; they need no answer. They depend on commands that
/// were not applied, so running them would leave a gap in a durable state machine.
///
/// request: the record's token.
/// index: the entry at which the state machine stopped. It counts as not applied.
/// reason: UTF-8, copied; invalid bytes are replaced.
/// error: optional; receives an error object on failure.
/// Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
///   FORKED. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_machine_failed(
    node: *mut NodeHandle,
    request: u64,
    index: u64,
    reason: *const c_char,
    len: usize,
    error: *mut *mut ErrorObject,
) -> raftify_status {
    // SAFETY: every pointer is NULL or as the preface of the header demands.
    unsafe {
        call(node, error, |node| {
            let reason = words(reason, len, "reason")?;
            let error = Error::new(ErrorCode::MachineFailed, Committed::Unknown, reason).with_index(index);
            node.open().answered(request, &[Kind::Apply, Kind::Prepare, Kind::Restore, Kind::Digest])?;
            node.node().answer(MachineAnswer::Failed { id: request, index, error })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzzing::packed;

    #[test]
    fn packed_outcomes_are_taken_whole_or_refused() {
        let good = [packed(1, 0, b"one"), packed(2, 1, b"no\xff"), packed(3, 0, b"")].concat();
        assert_eq!(
            unpack(&good).unwrap(),
            [(1, Ok(b"one".to_vec())), (2, Err("no\u{fffd}".to_string())), (3, Ok(vec![]))]
        );
        assert_eq!(unpack(b"").unwrap(), []);
        let whole = [0, packed(1, 0, b"one").len(), packed(1, 0, b"one").len() + packed(2, 1, b"no\xff").len()];
        for cut in (0..good.len()).filter(|cut| !whole.contains(cut)) {
            assert_eq!(unpack(&good[..cut]).unwrap_err().code, ErrorCode::InvalidArgument, "cut at {cut}");
        }
    }
}
