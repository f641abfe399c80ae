//! `raftify_machine`: a push-form state machine, which is a struct of callbacks.

use std::ffi::c_void;
use std::mem::offset_of;

use raftify_engine::machine::ApplyBatch;
use raftify_engine::machine_thread::{Results, SnapshotIn, SnapshotOut, StateMachine};
use raftify_engine::verification::SliceDigest;
use raftify_engine::{Error, ErrorCode, Result};

use crate::error::raftify_status;
use crate::panic::{CallbackScope, catch};
use crate::pointer::{address_of, finish, invalid, null, place, slice, slice_mut};
use crate::record::Entry;
use crate::wake::{DestroyFn, UserData};

/// The results of one batch. It exists only while `apply` runs.
pub struct ResultsHandle {
    results: *mut Results,
    version: u32,
}

/// The place for a state machine's digest. It exists only while `digest` runs.
pub struct DigestWriter {
    pub(crate) digest: Option<raftify_engine::verification::SliceDigest>,
}

/// The output to which a state machine writes its state. It exists only while `snapshot` runs.
pub struct SnapshotWriter {
    /// The target outlives the `snapshot` call that this struct is created for; see `CMachine::snapshot`.
    out: *mut (dyn SnapshotOut + 'static),
}

/// The input from which a state machine reads its state. It exists only while `restore` runs.
pub struct SnapshotReader {
    /// The source outlives the `restore` call that this struct is created for; see `CMachine::restore`.
    input: *mut (dyn SnapshotIn + 'static),
}

/// Applies commands. See raftify_machine.
pub type ApplyFn = Option<
    unsafe extern "C" fn(
        user_data: *mut c_void,
        entries: *const Entry,
        count: usize,
        data: *const u8,
        results: *mut ResultsHandle,
    ) -> i32,
>;
/// Writes out the state. See raftify_machine.
pub type SnapshotFn = Option<unsafe extern "C" fn(user_data: *mut c_void, writer: *mut SnapshotWriter) -> i32>;
/// Replaces the state. See raftify_machine.
pub type RestoreFn = Option<unsafe extern "C" fn(user_data: *mut c_void, reader: *mut SnapshotReader) -> i32>;
/// Answers a query. See raftify_machine.
pub type QueryFn = Option<
    unsafe extern "C" fn(user_data: *mut c_void, data: *const u8, len: usize, answer: *mut ResultsHandle) -> i32,
>;
/// Returns the size of the state. See raftify_machine.
pub type StateSizeFn = Option<unsafe extern "C" fn(user_data: *mut c_void) -> u64>;
/// Says whether a command frees space. See raftify_machine.
pub type FreesSpaceFn = Option<unsafe extern "C" fn(user_data: *mut c_void, data: *const u8, len: usize) -> i32>;
/// Hashes a slice of the state. See raftify_machine.
pub type DigestFn = Option<
    unsafe extern "C" fn(user_data: *mut c_void, cursor: *const u8, len: usize, writer: *mut DigestWriter) -> i32,
>;

/// A push-form state machine: the library calls these functions. All calls come from one thread that the node owns,
/// in log order, and never concurrently. The functions must not unwind (no C++ exception, no longjmp). They may
/// submit requests, but calls that close, free, wait or start are rejected (RAFTIFY_ERR_REENTRANT).
///
/// Zero the struct first, then set struct_size to its size. The library treats fields that a shorter struct lacks
/// as NULL. It rejects a longer struct whose extra bytes are not zero. If struct_size is invalid (0, for example),
/// the library reads nothing else from the struct and calls none of its functions.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Machine {
    /// sizeof(raftify_machine).
    pub struct_size: u32,
    pub reserved: u32,
    /// The pointer that every function receives.
    pub user_data: *mut c_void,
    /// Required. Applies `count` commands, in order. The bytes of entries[i] start at data + entries[i].offset. All
    /// pointers are borrowed for the call.
    ///
    /// Set the outcome of command i with raftify_results_set(results, i, ...); otherwise its result is empty. A
    /// command that fails must fail in the same way on every node: report the failure in its outcome, and still
    /// return 0. Any other return value means that the state machine itself has failed (disk, memory), and stops
    /// the node.
    pub apply: ApplyFn,
    /// Writes the state with raftify_snapshot_write, which may be called any number of times. Return 0. Any other
    /// value discards the snapshot; the node keeps running and retries later. Without this function, there are no
    /// snapshots and the log is never compacted.
    pub snapshot: SnapshotFn,
    /// Replaces the state with the one that raftify_snapshot_read returns. Return 0; any other value stops the
    /// node. Without this function, a node stops whenever it needs to restore: at every start with a snapshot, and
    /// when a leader sends one.
    pub restore: RestoreFn,
    /// Optional. The library calls it exactly once, on any thread, after the last call to the other functions. If
    /// raftify_node_start fails, it is called before that function returns, unless the cause is an invalid
    /// struct_size.
    pub destroy: DestroyFn,
    /// Optional: without it, the node rejects queries. Answers the query `data` from the current state, without
    /// changing it. Set the answer, or an error message, with raftify_results_set(answer, 0, ...), and return 0.
    /// Any other value tells the caller that the query has failed; the node keeps running. All pointers are
    /// borrowed for the call.
    pub query: QueryFn,
    /// Optional: enables the state quota. Returns the size of the state in bytes. It is called after every
    /// batch, so it must be cheap. Once every member has it, the cluster activates library format 2, and a
    /// node without it can no longer start.
    pub state_size: StateSizeFn,
    /// Optional. Returns nonzero if the command `data` is accepted above the state quota, such as a delete.
    /// It is called only on the leader, before the command is logged, and must change nothing.
    pub frees_space: FreesSpaceFn,
    /// Optional: with it the members compare their states in the background. Hashes the slice of the state
    /// that `cursor` names, and changes nothing. Give the result with raftify_digest_write, and return 0. On
    /// any other number the node is left out of the pass, and continues. All pointers are borrowed for the call.
    pub digest: DigestFn,
}

/// The largest accepted struct_size. No version of the struct is longer, so a larger size is a mistake, and the
/// struct is not read.
const MAX_STRUCT_SIZE: usize = 1024;

impl Machine {
    /// Copies the caller's struct according to the struct_size rules. From then on, this library owns the user
    /// data. It destroys the data even if the struct is rejected, provided that the struct could be read.
    pub(crate) unsafe fn take(machine: *const Machine) -> (Option<CMachine>, Result<()>) {
        // SAFETY: every version of the struct begins with its size (header).
        let size = usize::try_from(unsafe { machine.cast::<u32>().read() }).unwrap_or(usize::MAX);
        let word = size_of::<usize>();
        let required = offset_of!(Machine, apply).saturating_add(word);
        if size < required || size > MAX_STRUCT_SIZE || size % word != 0 {
            return (None, Err(invalid(format!("machine.struct_size is {size}; set it to sizeof(raftify_machine)"))));
        }
        let mut copy = Machine::default();
        let known = size.min(size_of::<Machine>());
        // SAFETY: the caller guarantees `size` readable bytes (header). `known` exceeds neither that nor the size
        // of the copy, and covers whole fields. The header requires each function pointer to be NULL or a function
        // of the right type, so it is a valid optional function pointer.
        unsafe { std::ptr::copy_nonoverlapping(machine.cast::<u8>(), (&raw mut copy).cast::<u8>(), known) };
        // SAFETY: as above; these are the bytes after the known ones, if there are any.
        let tail = unsafe { std::slice::from_raw_parts(machine.cast::<u8>().add(known), size.saturating_sub(known)) };
        let newer = tail.iter().any(|byte| *byte != 0);
        let (reserved, no_apply) = (copy.reserved, copy.apply.is_none());
        let machine = CMachine { functions: copy, user_data: UserData::new(copy.user_data, copy.destroy) };
        let checked = if newer || reserved != 0 {
            Err(invalid(
                "machine has fields that this library does not know; use a newer library, or zero the struct first",
            ))
        } else if no_apply {
            Err(null("machine.apply"))
        } else {
            Ok(())
        };
        (Some(machine), checked)
    }
}

/// The state machine of a C program.
pub(crate) struct CMachine {
    functions: Machine,
    user_data: UserData,
}

// SAFETY: the struct holds function pointers and the caller's own pointer. The header requires them to be usable
// from this library's threads.
unsafe impl Send for CMachine {}

impl CMachine {
    pub(crate) fn answers_queries(&self) -> bool {
        self.functions.query.is_some()
    }

    pub(crate) fn reports_size(&self) -> bool {
        self.functions.state_size.is_some()
    }

    pub(crate) fn computes_digests(&self) -> bool {
        self.functions.digest.is_some()
    }

    pub(crate) fn has_snapshots(&self) -> bool {
        self.functions.snapshot.is_some() && self.functions.restore.is_some()
    }
}

fn verdict(function: &str, returned: i32) -> Result<(), String> {
    match returned {
        0 => Ok(()),
        other => Err(format!("{function} returned {other}")),
    }
}

impl StateMachine for CMachine {
    fn apply(&mut self, batch: &ApplyBatch, results: &mut Results) -> Result<(), String> {
        let apply = self.functions.apply.ok_or("the state machine has no apply function")?;
        let mut entries = Vec::with_capacity(batch.entries.len());
        let mut data = Vec::with_capacity(batch.bytes());
        for (entry, command) in batch.commands() {
            entries.push(Entry::new(entry, data.len(), command));
            data.extend_from_slice(command);
        }
        let mut handle = ResultsHandle { results, version: batch.version };
        let _scope = CallbackScope::enter();
        // SAFETY: the caller's function. Every pointer lives until the function returns, and it may
        // not use them longer (header).
        let returned = unsafe {
            apply(self.user_data.pointer, address_of(&entries), entries.len(), address_of(&data), &raw mut handle)
        };
        verdict("apply", returned)
    }

    fn snapshot(&mut self, out: &mut dyn SnapshotOut) -> Result<(), String> {
        let snapshot = self.functions.snapshot.ok_or("the state machine has no snapshot function")?;
        // SAFETY: only the lifetime changes. The pointer is used by raftify_snapshot_write alone,
        // which the header allows only until `snapshot` returns, and `out` lives longer than that.
        let out = unsafe { std::mem::transmute::<*mut dyn SnapshotOut, *mut (dyn SnapshotOut + 'static)>(out) };
        let mut writer = SnapshotWriter { out };
        let _scope = CallbackScope::enter();
        // SAFETY: the caller's function; the writer lives until it returns.
        verdict("snapshot", unsafe { snapshot(self.user_data.pointer, &raw mut writer) })
    }

    fn restore(&mut self, input: &mut dyn SnapshotIn) -> Result<(), String> {
        let restore = self.functions.restore.ok_or("the state machine has no restore function")?;
        // SAFETY: as in `snapshot`.
        let input = unsafe { std::mem::transmute::<*mut dyn SnapshotIn, *mut (dyn SnapshotIn + 'static)>(input) };
        let mut reader = SnapshotReader { input };
        let _scope = CallbackScope::enter();
        // SAFETY: the caller's function; the reader lives until it returns.
        verdict("restore", unsafe { restore(self.user_data.pointer, &raw mut reader) })
    }

    fn state_size(&mut self) -> Option<u64> {
        let state_size = self.functions.state_size?;
        let _scope = CallbackScope::enter();
        // SAFETY: the caller's function, with the caller's own pointer.
        Some(unsafe { state_size(self.user_data.pointer) })
    }

    fn frees_space(&mut self, command: &[u8]) -> bool {
        let Some(frees_space) = self.functions.frees_space else { return false };
        let _scope = CallbackScope::enter();
        // SAFETY: the caller's function. The command lives until it returns, and it may not use it longer (header).
        unsafe { frees_space(self.user_data.pointer, address_of(command), command.len()) != 0 }
    }

    fn query(&mut self, data: &[u8], answer: &mut Results) -> Result<(), String> {
        let query = self.functions.query.ok_or("the state machine has no query function")?;
        let mut handle = ResultsHandle { results: answer, version: 0 };
        let _scope = CallbackScope::enter();
        // SAFETY: the caller's function. Every pointer lives until the function returns, and it may
        // not use them longer (header).
        verdict("query", unsafe { query(self.user_data.pointer, address_of(data), data.len(), &raw mut handle) })
    }

    fn digest(&mut self, cursor: &[u8]) -> Result<SliceDigest, String> {
        let digest = self.functions.digest.ok_or("the state machine has no digest function")?;
        let mut writer = DigestWriter { digest: None };
        let _scope = CallbackScope::enter();
        // SAFETY: the caller's function. Every pointer lives until the function returns, and it may
        // not use them longer (header).
        verdict("digest", unsafe {
            digest(self.user_data.pointer, address_of(cursor), cursor.len(), &raw mut writer)
        })?;
        writer.digest.ok_or_else(|| "digest returned without a successful raftify_digest_write".into())
    }
}

/// Sets the outcome of command `i` of the batch. Call it inside `apply`, or inside `query` with `i` 0 to set the
/// answer. If it is called again for the same `i`, the later outcome wins.
///
/// failed: if 0, `data` is the result for the proposer; otherwise it is the command's error message, in UTF-8.
/// data: copied; may be NULL if len is 0.
/// Threads: the one that runs the function, until it returns. Blocks: no. Errors: INVALID_ARGUMENT (also
///   for an `i` beyond the batch). Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_results_set(
    results: *mut ResultsHandle,
    i: usize,
    failed: i32,
    data: *const u8,
    len: usize,
) -> raftify_status {
    let set = || -> Result<()> {
        // SAFETY: NULL, or the pointer passed to the running `apply`. The results are alive during that call, and
        // nothing else uses them.
        let results = unsafe { place(place(results, "results")?.results, "results") }?;
        // SAFETY: NULL or `len` bytes (preface of the header).
        let data = unsafe { slice(data, len, "data") }?;
        results.set(i, outcome(failed, data))
    };
    // SAFETY: there is no error slot, and NULL is allowed for it.
    unsafe { finish(catch(set), std::ptr::null_mut()) }
}

/// Returns the state machine version that applies all commands of this batch. Call it inside `apply`. A log entry
/// sets the version for all commands after it, so every node applies a command with the same version. `apply` is
/// not called for that entry itself.
///
/// Returns: 1 or higher; 0 if the application declares no versions ("versions" of raftify_config_set), and for
///   NULL.
/// Threads: the one that runs `apply`, until it returns. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_results_version(results: *const ResultsHandle) -> u32 {
    // SAFETY: NULL, or the pointer passed to the running `apply`.
    unsafe { results.as_ref() }.map_or(0, |results| results.version)
}

/// Builds a command's outcome from its two parts. Invalid UTF-8 in an error message is replaced.
pub(crate) fn outcome(failed: i32, data: &[u8]) -> raftify_engine::machine::Outcome {
    borrowed_outcome(failed, data).map(<[u8]>::to_vec)
}

pub(crate) fn borrowed_outcome(failed: i32, data: &[u8]) -> Result<&[u8], String> {
    match failed {
        0 => Ok(data),
        _ => Err(String::from_utf8_lossy(data).into_owned()),
    }
}

/// Appends bytes to the snapshot, in chunks of any size. Call it inside `snapshot`.
///
/// data: copied; may be NULL if len is 0.
/// Threads: the one that runs `snapshot`, until it returns. Blocks: on the disk.
/// Errors: disk errors (STORAGE, DISK_FULL), CLOSED; after an error the snapshot is discarded, whatever `snapshot`
///   returns. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_snapshot_write(
    writer: *mut SnapshotWriter,
    data: *const u8,
    len: usize,
) -> raftify_status {
    let write = || -> Result<()> {
        // SAFETY: NULL, or the pointer passed to the running `snapshot`. The target is alive during that call, and
        // nothing else uses it.
        let out = unsafe { place(place(writer, "writer")?.out, "writer") }?;
        // SAFETY: NULL or `len` bytes (preface of the header).
        out.write(unsafe { slice(data, len, "data") }?)
    };
    // SAFETY: there is no error slot, and NULL is allowed for it.
    unsafe { finish(catch(write), std::ptr::null_mut()) }
}

/// Reads the next bytes of the state, which have been verified. Call it inside `restore`.
///
/// out: borrowed for the call; receives up to `capacity` bytes. `capacity` must be above 0.
/// n: receives the number of bytes read, or 0 at the end. It may be less than `capacity` before the end.
/// Threads: the one that runs `restore`, until it returns. Blocks: on the disk.
/// Errors: CORRUPT_DATA, STORAGE, CLOSED; after an error the node stops, whatever `restore`
///   returns. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_snapshot_read(
    reader: *mut SnapshotReader,
    out: *mut u8,
    capacity: usize,
    n: *mut usize,
) -> raftify_status {
    let read = || -> Result<()> {
        // SAFETY: NULL or writable (preface of the header).
        let n = unsafe { place(n, "n") }?;
        // SAFETY: NULL, or the pointer passed to the running `restore`. The source is alive during that call, and
        // nothing else uses it.
        let input = unsafe { place(place(reader, "reader")?.input, "reader") }?;
        // SAFETY: NULL or room for `capacity` bytes (preface of the header).
        let out = unsafe { slice_mut(out, capacity, "out") }?;
        if out.is_empty() {
            return Err(Error::not_done(ErrorCode::InvalidArgument, "capacity is 0"));
        }
        *n = input.read(out)?;
        Ok(())
    };
    // SAFETY: there is no error slot, and NULL is allowed for it.
    unsafe { finish(catch(read), std::ptr::null_mut()) }
}
