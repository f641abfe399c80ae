//! Queue records: [`Record`], and the conversion of a node's reports into records.

use std::time::{Duration, Instant};

use raftify_engine::error::ErrorCode;
use raftify_engine::machine::{ApplyBatch, ApplyEntry, MachineQuery, MachineRequest};
use raftify_engine::node::LogRecord;
use raftify_engine::prepare::PrepareBatch;
use raftify_engine::request::{Completion, Reply};
use raftify_engine::status::Event as StatusEvent;
use raftify_engine::{Error, Result};
use serde_json::json;

use crate::json;
use crate::open_requests::DrainTime;
use crate::pointer::address_of;

/// The answer to the request with this `token`. If the status is 0, `data` depends on the request. Otherwise `data`
/// is the error as JSON (raftify_error_json), which raftify_event_error converts into an object. A COMPLETION with
/// token 0 means that the node has restored its own snapshot and is listening; `data` is {"addr":"host:port"}.
pub const RAFTIFY_EVENT_COMPLETION: i32 = 1;
/// Pull form: apply `count` commands. `token` is the request's number. `index` and `term` are the state machine's
/// position after the batch.
///
/// `data` holds `count` raftify_entry structs, followed by the commands' bytes. `offset` is relative to the start
/// of `data`, which is aligned for raftify_entry. A batch may contain no commands, but it still needs an answer.
/// Answer with raftify_apply_done, raftify_apply_done_packed, raftify_apply_told_packed or raftify_machine_failed.
///
/// If the application declares versions ("versions" of raftify_config_set), all commands in the batch have the
/// version that raftify_event_version returns. A new version is activated by a batch without commands. If the state
/// machine cannot migrate to it, it reports a failure at `index`. Its state is then unchanged, although
/// raftify_event_version returns the new version, and it must apply later commands as it did before.
///
/// If the setting "format" is above 1, `data` has four more bytes after the commands: the library format
/// of the batch, as a little-endian uint32.
pub const RAFTIFY_EVENT_APPLY: i32 = 2;
/// Pull form: write a snapshot of the state at exactly `index`. `token` is the request's number. Answer with
/// raftify_snapshot_chunk and raftify_snapshot_done.
pub const RAFTIFY_EVENT_SNAPSHOT: i32 = 3;
/// Pull form: replace the state. `token` is the request's number. `data` is the path of the file,
/// as UTF-8. Do not open the file: read it with raftify_restore_read, which checks it. Answer with
/// raftify_restore_done or raftify_machine_failed.
pub const RAFTIFY_EVENT_RESTORE: i32 = 4;
/// A notification of an event that no request caused. `data` is JSON, for example
/// {"event":"leader_changed","term":3,"leader_id":1}. The events and their keys are:
///
/// - leader_changed: term, leader_id (null if there is no leader)
/// - role_changed: term, role (see raftify_node_status)
/// - members_changed: index, voters, learners, addresses ({"1":"host:port"})
/// - member_unreachable: node_id, addr, reason; this node has had no connection to that member for half a second,
///   or none in the first 10 seconds
/// - member_reachable: node_id, addr; follows member_unreachable, unless the member is removed first
/// - snapshot_taken, snapshot_installed: index, size
/// - snapshot_failed: index, reason; the node keeps running and retries later
/// - snapshot_damaged: index, stands_in (the index of the older snapshot that replaces it), reason
/// - snapshot_not_sent: peer, index, reason; a newer one follows
/// - peer_refused: peer, reason; the two nodes reject each other's messages
/// - disk_hung: millis; disk_recovered
/// - version_changed: index, version; held_back: version, reason. See raftify_set_machine_version
/// - state_diverged: node_id, index; CLOSED follows, with RAFTIFY_ERR_STATE_DIVERGED
/// - states_differ: index, label, groups ([[1,2],[3]]: the nodes with equal content); all nodes keep running
/// - states_agree: index; the states are equal again
/// - state_replaced: index, source, backup. See raftify_acknowledge_replaced_states
/// - repair_started, repair_finished: index, source. See raftify_repair
/// - backup_saved: index (of the repair), path
///
/// Newer libraries may add events and keys.
pub const RAFTIFY_EVENT_NOTICE: i32 = 5;
/// A log line. `data` is {"level":"info", "target":"raft"|"storage"|"transport", "message":"...", "node_id":1,
/// "term":3}; the last two are 0 for a client. If the queue is not drained, the newest lines are dropped, and a
/// later line reports how many.
pub const RAFTIFY_EVENT_LOG: i32 = 6;
/// The last record of a node or client. The status is 0 after a normal close. Otherwise it says why the node or
/// client stopped, and `data` is the error as JSON. No state machine callback runs after this record.
pub const RAFTIFY_EVENT_CLOSED: i32 = 7;
/// Pull form, with the setting "answers_queries": answer the query `data` from the current state, without changing
/// it. Answer with raftify_answer, passing the same `token`. Query tokens are independent of the numbers of other
/// requests, and so is the order of the answers. If the application has not answered by the deadline, the caller is
/// told so.
///
/// If `count` is 1, callers are watching the query: they wait for its answer to change. After every APPLY, the
/// library repeats all watched queries, unless the application lists those whose answers may have changed. To list
/// them, add an outcome with index 0 before the outcomes of the commands. Its `data` holds the tokens of those
/// QUERY records, each as a little-endian uint64, and may be empty. A batch must list every record that was drained
/// before its last command was applied and whose answer it may have changed since. Once a record has been listed,
/// the library repeats the query with a new token. It also repeats all watched queries within 30
/// seconds of a batch that has listed only some.
///
/// `index` is how many microseconds after the drain the query may still start, or UINT64_MAX. If other
/// queries delay it for longer, call raftify_skip_query instead of running it. `term` identifies the caller, so that
/// you can let callers take turns. It is 0 for this node's application.
pub const RAFTIFY_EVENT_QUERY: i32 = 8;
/// Pull form: no caller is waiting for the QUERY with this `token` any more, so you can skip or interrupt it. It needs
/// no answer, and may arrive after you have answered. You can ignore this record.
/// `token` can be 0, which no query has. The library then measures how soon you drain the queue.
pub const RAFTIFY_EVENT_QUERY_CANCELLED: i32 = 15;
/// Pull form, with the setting "prepare": judge `count` commands on the leader before they are logged.
/// `token` is the request's number. Serve it in order with APPLY, SNAPSHOT and RESTORE, and answer with
/// raftify_prepare_done or raftify_machine_failed.
///
/// `data` is little-endian, without padding. It starts with { uint64 time_us; uint64 waiting; uint32 format;
/// uint32 flags }, followed by { uint64 timeout_us; uint32 len; uint8 data[len] } for each command.
///
/// - time_us, format and raftify_event_version: the values with which the logged commands will be applied.
/// - waiting: the number of older commands that got RAFTIFY_VERDICT_WAIT and are not in this batch.
/// - flags: a combination of RAFTIFY_PREPARE_*.
/// - timeout_us: the time left for the verdict, or UINT64_MAX if the caller has no deadline.
///
/// All earlier commands have been applied, and the accepted ones are the next to be logged. They change
/// the visible state only when they come back in an APPLY. A PREPARE with `count` 0 tells the state machine
/// to discard the work that it has not committed, for example because the node has lost leadership. It
/// needs an answer too.
pub const RAFTIFY_EVENT_PREPARE: i32 = 14;
/// The state has reached an enforced quota, or the disks lack room for more data.
pub const RAFTIFY_PREPARE_FULL: u32 = 1;
/// The leader is waiting for the open transaction to end. Set only after raftify_prepare_done_in_transaction.
pub const RAFTIFY_PREPARE_DRAINING: u32 = 2;
/// The commands are followed by { uint64 for_growth; uint64 for_freeing; uint64 being_freed; uint8 reason[] }: the
/// bytes of disk space that the leader and a majority have for commands that add data and for those that free space,
/// the bytes that they are about to free, and a UTF-8 text for errors, which names the nodes.
/// Set only with "prepare" set to "always".
pub const RAFTIFY_PREPARE_DISK: u32 = 4;
/// A transaction was open when the leader changed or its work was discarded, so its client may be about to repeat it.
/// This is a hint, which only the first PREPARE with commands has.
pub const RAFTIFY_PREPARE_INTERRUPTED: u32 = 8;
/// Pull form, with the setting "digest_version": hash one slice of the state at exactly `index`, and change
/// nothing. `token` is the request's number, and `data` is the slice's cursor. Answer with raftify_digest_done,
/// in order with the other requests.
pub const RAFTIFY_EVENT_DIGEST: i32 = 9;

/// A queue record.
#[repr(C)]
pub struct Event {
    /// The number of a request, or 0. The caller chooses it, except for state machine requests, which the library
    /// numbers consecutively from 1.
    pub token: u64,
    /// The index in the log, for the kinds that have one; otherwise 0.
    pub index: u64,
    /// The term of the entry at that index. In the answer to a query, the answer's digest.
    pub term: u64,
    /// The record's bytes, borrowed until the next raftify_queue_drain of this queue, or
    /// raftify_queue_free. NULL only if `len` is 0.
    pub data: *const u8,
    pub len: usize,
    /// The node or client that the record belongs to: raftify_node_number, raftify_client_number. Records may
    /// arrive before raftify_node_start returns.
    pub source: u64,
    /// RAFTIFY_EVENT_*; newer libraries may add numbers.
    pub kind: i32,
    /// 0 or RAFTIFY_ERR_*.
    pub status: i32,
    /// The number of commands in an APPLY. It is 1 in the answer to a query, and in a watched QUERY.
    pub count: u32,
    /// Reserved for the library; see raftify_event_version.
    pub reserved: u32,
}

/// A command in a batch.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    /// The leader's clock when it accepted the command, in microseconds since 1970. It never decreases along the
    /// log.
    pub time_us: u64,
    /// The offset of the command's bytes from `data`.
    pub offset: u64,
    /// The length of the command in bytes.
    pub len: u32,
    /// 1 if the command's result is needed: a caller on this node is waiting for it, or the cluster compares
    /// results (`verify_results`). 0 if only a failure must be reported.
    pub wanted: u32,
    /// The token of the proposal that is waiting for this result, if this node accepted it in this process. 0 if
    /// there is no such proposal, or if its result must be returned to the library. See raftify_apply_told_packed.
    pub token: u64,
}

impl Entry {
    /// Creates the entry for a command whose bytes start at `offset`.
    pub(crate) fn new(entry: &ApplyEntry, offset: usize, command: &[u8]) -> Self {
        Entry {
            index: entry.index,
            term: entry.term,
            time_us: entry.time_us,
            offset: offset as u64,
            // A command is at most 1 GiB (Config::validate).
            len: u32::try_from(command.len()).unwrap_or(u32::MAX),
            wanted: u32::from(entry.wanted),
            // Tokens in the upper half belong to the engine.
            token: if entry.token < 1 << 63 { entry.token } else { 0 },
        }
    }
}

/// The bytes of a record.
pub(crate) enum Payload {
    None,
    Bytes(Vec<u8>),
    /// A query, or a query's result, which all its watchers share.
    Shared(bytes::Bytes),
    /// Bytes stored in a vector of words, so that a table of entries is aligned. The second field is the length in
    /// bytes.
    Words(Vec<u64>, usize),
}

impl Payload {
    pub(crate) fn pointer(&self) -> (*const u8, usize) {
        match self {
            Payload::None => (std::ptr::null(), 0),
            Payload::Bytes(bytes) => (address_of(bytes), bytes.len()),
            Payload::Shared(bytes) => (address_of(bytes), bytes.len()),
            Payload::Words(words, len) => (address_of(words).cast(), *len),
        }
    }

    fn text(text: String) -> Self {
        Payload::Bytes(text.into_bytes())
    }
}

fn micros_until(moment: Instant) -> u64 {
    u64::try_from(moment.saturating_duration_since(Instant::now()).as_micros()).unwrap_or(u64::MAX)
}

/// A record: one message to the owner of a queue.
pub(crate) struct Record {
    pub(crate) kind: i32,
    pub(crate) status: i32,
    pub(crate) count: u32,
    /// The state machine version that applies an APPLY's commands, if there is one.
    pub(crate) version: u32,
    pub(crate) token: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) source: u64,
    pub(crate) data: Payload,
    /// When a QUERY must have started.
    start_by: Option<Instant>,
    drain_time: Option<DrainTime>,
}

impl Record {
    fn new(kind: i32, source: u64, data: Payload) -> Self {
        Record {
            kind,
            status: 0,
            count: 0,
            version: 0,
            token: 0,
            index: 0,
            term: 0,
            source,
            data,
            start_by: None,
            drain_time: None,
        }
    }

    pub(crate) fn with_drain_time(self, drain_time: DrainTime) -> Self {
        Record { drain_time: Some(drain_time), ..self }
    }

    pub(crate) fn note_drained(&self) {
        if let Some(drain_time) = &self.drain_time {
            drain_time.set(Instant::now());
        }
    }

    fn failed(kind: i32, source: u64, error: &Error) -> Self {
        let mut record = Self::new(kind, source, Payload::text(json::error(error).to_string()));
        record.status = error.code as i32;
        record.index = error.index.unwrap_or(0);
        record
    }

    /// Returns the record as the C ABI exposes it. The record still owns the bytes.
    pub(crate) fn event(&self) -> Event {
        let (data, len) = self.data.pointer();
        Event {
            token: self.token,
            index: self.start_by.map_or(self.index, micros_until),
            term: self.term,
            data,
            len,
            source: self.source,
            kind: self.kind,
            status: self.status,
            count: self.count,
            reserved: self.version,
        }
    }

    pub(crate) fn started(source: u64, addr: &str) -> Self {
        Self::new(RAFTIFY_EVENT_COMPLETION, source, Payload::text(json!({ "addr": addr }).to_string()))
    }

    pub(crate) fn completion(source: u64, completion: Completion) -> Self {
        let mut record = match completion.result {
            Err(error) => Self::failed(RAFTIFY_EVENT_COMPLETION, source, &error),
            Ok(reply) => Self::reply(source, reply),
        };
        record.token = completion.token;
        record
    }

    fn reply(source: u64, reply: Reply) -> Self {
        let mut record = Self::new(RAFTIFY_EVENT_COMPLETION, source, Payload::None);
        record.data = match reply {
            Reply::Applied { index, term, data } => {
                (record.index, record.term) = (index, term);
                Payload::Bytes(data)
            }
            Reply::ReadIndex(index) => {
                record.index = index;
                Payload::None
            }
            Reply::Answered { data, index, digest } => {
                (record.index, record.term, record.count) = (index, digest, 1);
                Payload::Shared(data)
            }
            Reply::Ticket(ticket) => Payload::text(json!(ticket).to_string()),
            Reply::Cluster(state) => Payload::text(json::cluster(&state).to_string()),
            Reply::Snapshot(info) => {
                (record.index, record.term) = (info.index, info.term);
                Payload::text(json!(info).to_string())
            }
            Reply::Session(number) => Payload::text(json!({ "session": number }).to_string()),
            Reply::Leader(id) => Payload::text(json!({ "leader_id": id }).to_string()),
            Reply::Text(text) => Payload::text(text),
            Reply::Done => Payload::text("{}".into()),
        };
        record
    }

    pub(crate) fn machine(source: u64, request: MachineRequest) -> Self {
        match request {
            MachineRequest::Apply(batch) => {
                let mut record = Self::new(RAFTIFY_EVENT_APPLY, source, Payload::None);
                (record.token, record.index, record.term) = (batch.id, batch.last_index, batch.last_term);
                record.count = u32::try_from(batch.entries.len()).unwrap_or(u32::MAX);
                record.version = batch.version;
                record.data = table_and_bytes(&batch);
                record
            }
            MachineRequest::Prepare(batch) => {
                let mut record = Self::new(RAFTIFY_EVENT_PREPARE, source, Payload::Bytes(packed_proposals(&batch)));
                (record.token, record.version) = (batch.id, batch.version);
                record.count = u32::try_from(batch.proposals.len()).unwrap_or(u32::MAX);
                record
            }
            MachineRequest::Snapshot { id, index, term } => {
                Record { token: id, index, term, ..Self::new(RAFTIFY_EVENT_SNAPSHOT, source, Payload::None) }
            }
            MachineRequest::Restore { id, index, term, path, .. } => {
                let path = Payload::text(path.to_string_lossy().into_owned());
                Record { token: id, index, term, ..Self::new(RAFTIFY_EVENT_RESTORE, source, path) }
            }
            MachineRequest::Digest { id, index, term, cursor } => {
                let cursor = Payload::Bytes(cursor.into());
                Record { token: id, index, term, ..Self::new(RAFTIFY_EVENT_DIGEST, source, cursor) }
            }
        }
    }

    pub(crate) fn query(source: u64, query: MachineQuery) -> Self {
        let mut record = Self::new(RAFTIFY_EVENT_QUERY, source, Payload::Shared(query.data));
        (record.token, record.count) = (query.id, u32::from(query.is_watched));
        (record.index, record.term) = (u64::MAX, query.caller);
        record.start_by = query.start_within.and_then(|wait| Instant::now().checked_add(Duration::from_micros(wait)));
        record
    }

    pub(crate) fn query_cancelled(source: u64, id: u64) -> Self {
        Record { token: id, ..Self::new(RAFTIFY_EVENT_QUERY_CANCELLED, source, Payload::None) }
    }

    pub(crate) fn notice(source: u64, event: &StatusEvent) -> Self {
        Self::new(RAFTIFY_EVENT_NOTICE, source, Payload::text(json!(event).to_string()))
    }

    pub(crate) fn log(source: u64, record: &LogRecord) -> Self {
        Self::new(RAFTIFY_EVENT_LOG, source, Payload::text(json::log(record).to_string()))
    }

    pub(crate) fn closed(source: u64, why: &Result<()>) -> Self {
        match why {
            // A close by the owner is not a failure.
            Ok(()) => Self::new(RAFTIFY_EVENT_CLOSED, source, Payload::None),
            Err(error) if error.code == ErrorCode::Closed => Self::new(RAFTIFY_EVENT_CLOSED, source, Payload::None),
            Err(error) => Self::failed(RAFTIFY_EVENT_CLOSED, source, error),
        }
    }
}

/// Returns the state machine version that applies the commands of an APPLY. An APPLY without commands activates
/// this version.
///
/// event: borrowed for the call.
/// Returns: 1 or higher; 0 if the application declares no versions, for other records, and for NULL.
/// Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftify_event_version(event: *const Event) -> u32 {
    // SAFETY: NULL or a record (preface of the header).
    unsafe { event.as_ref() }.map_or(0, |event| event.reserved)
}

/// Returns the data of a PREPARE record.
fn packed_proposals(batch: &PrepareBatch) -> Vec<u8> {
    let mut data = Vec::new();
    data.extend(batch.time_us.to_le_bytes());
    data.extend(batch.waiting.to_le_bytes());
    data.extend(batch.format.to_le_bytes());
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    let flags = flag(batch.full, RAFTIFY_PREPARE_FULL)
        | flag(batch.draining, RAFTIFY_PREPARE_DRAINING)
        | flag(batch.interrupted, RAFTIFY_PREPARE_INTERRUPTED)
        | flag(batch.disk.is_some(), RAFTIFY_PREPARE_DISK);
    data.extend(flags.to_le_bytes());
    for proposal in &batch.proposals {
        data.extend(proposal.timeout.unwrap_or(u64::MAX).to_le_bytes());
        // A command is at most 1 GiB (Config::validate).
        data.extend(u32::try_from(proposal.data.len()).unwrap_or(u32::MAX).to_le_bytes());
        data.extend_from_slice(&proposal.data);
    }
    if let Some(disk) = &batch.disk {
        data.extend(disk.room.for_growth.to_le_bytes());
        data.extend(disk.room.for_freeing.to_le_bytes());
        data.extend(disk.being_freed.to_le_bytes());
        data.extend_from_slice(disk.reason.as_bytes());
    }
    data
}

/// Returns the batch as one buffer: its entries as `raftify_entry`, then their bytes, then the
/// library format if the batch has one.
fn table_and_bytes(batch: &ApplyBatch) -> Payload {
    const WORD: usize = size_of::<u64>();
    const ENTRY_WORDS: usize = size_of::<Entry>() / WORD;
    let table = batch.entries.len().saturating_mul(size_of::<Entry>());
    let format = batch.format.map(u32::to_le_bytes);
    let trailer = format.as_ref().map_or(&[][..], |format| format);
    let len = table.saturating_add(batch.bytes()).saturating_add(trailer.len());
    let mut words = Vec::with_capacity(len.div_ceil(WORD));
    let mut offset = table;
    for (entry, command) in batch.commands() {
        let Entry { index, term, time_us, offset: at, len, wanted, token } = Entry::new(entry, offset, command);
        let [a, b, c, d] = len.to_ne_bytes();
        let [e, f, g, h] = wanted.to_ne_bytes();
        let row: [u64; ENTRY_WORDS] = [index, term, time_us, at, u64::from_ne_bytes([a, b, c, d, e, f, g, h]), token];
        words.extend_from_slice(&row);
        offset = offset.saturating_add(command.len());
    }
    let count = len.div_ceil(WORD).saturating_sub(words.len());
    let free = words.spare_capacity_mut();
    assert!(
        offset.saturating_add(trailer.len()) == len && free.len() >= count,
        "the buffer was sized for the rows and their data"
    );
    if let Some(last) = count.checked_sub(1).and_then(|last| free.get_mut(last)) {
        last.write(0);
    }
    let mut to = free.as_mut_ptr().cast::<u8>();
    for command in batch.commands().map(|(_, command)| command).chain([trailer]) {
        // SAFETY: the spare words have room for all commands and the trailer, as asserted above. Any bytes form
        // valid words. The commands are in the log's memory and the trailer is on the stack, so source and
        // destination do not overlap.
        unsafe {
            std::ptr::copy_nonoverlapping(command.as_ptr(), to, command.len());
            to = to.add(command.len());
        }
    }
    // SAFETY: all words up to the new length are initialised: the last one above, and the others by the commands'
    // bytes.
    unsafe { words.set_len(words.len() + count) };
    Payload::Words(words, len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_apply_record_is_a_table_of_entries_and_then_their_bytes() {
        for commands in [vec![], vec![""], vec!["12345678"], vec!["a", "", "bcdefghijk", "l"]] {
            let bytes: Vec<&[u8]> = commands.iter().map(|command| command.as_bytes()).collect();
            let mut batch = ApplyBatch::of(10, 2, &bytes);
            (batch.id, batch.last_index, batch.last_term) = (4, 20, 3);
            for (i, entry) in batch.entries.iter_mut().enumerate() {
                (entry.time_us, entry.wanted, entry.token) = (77, i == 1, [0, 5, 1 << 63][i % 3]);
            }
            let record = Record::machine(9, MachineRequest::Apply(batch));
            let event = record.event();
            assert_eq!((event.token, event.index, event.term, event.source), (4, 20, 3, 9));
            assert_eq!(event.count as usize, commands.len());
            assert_eq!(event.data.align_offset(align_of::<Entry>()), 0);
            if commands.is_empty() {
                continue;
            }
            // SAFETY: `record` is alive. The table was written Entry by Entry, aligned, `count` of
            // them.
            let table = unsafe { std::slice::from_raw_parts(event.data.cast::<Entry>(), commands.len()) };
            // SAFETY: `record` is alive and says that `len` bytes are there.
            let all = unsafe { std::slice::from_raw_parts(event.data, event.len) };
            for (i, (entry, command)) in table.iter().zip(&commands).enumerate() {
                assert_eq!((entry.index, entry.term, entry.time_us), (10 + i as u64, 2, 77));
                assert_eq!((entry.wanted, entry.token), (u32::from(i == 1), [0, 5, 0][i % 3]));
                let from = usize::try_from(entry.offset).unwrap();
                assert_eq!(&all[from..from + entry.len as usize], command.as_bytes());
            }
        }
    }

    #[test]
    fn a_failed_request_carries_its_error_and_a_close_by_the_owner_none() {
        let error = Error::not_done(ErrorCode::Overloaded, "full");
        let record = Record::completion(1, Completion { token: 5, result: Err(error) });
        assert_eq!((record.token, record.status), (5, -5));
        for (why, status) in [
            (Ok(()), 0),
            (Err(Error::not_done(ErrorCode::Closed, "closed")), 0),
            (Err(Error::not_done(ErrorCode::DiskFull, "full")), -16),
        ] {
            assert_eq!(Record::closed(1, &why).status, status);
        }
    }
}
