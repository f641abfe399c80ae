//! Client sessions, which deduplicate retries so that each command is applied at most once (Raft thesis
//! §6.3).
//!
//! A client opens a session and gives each command a sequence number. It retries a command with the same
//! number until it gets a reply. This table is derived entirely from the log, so every node reaches the same
//! verdict on each entry:
//!
//! ```text
//!   entry of (session 7, command 3)        session 7:  first_open 2, done {2, 3, 5}
//!      │ session known?                no ─► not applied: the session has expired
//!      │ command >= first_open?        no ─► not applied: its client is no longer waiting
//!      │ done before?                 yes ─► not applied: answered with its first outcome
//!      │ command < first_open + 1024?  no ─► not applied: too many in flight
//!      └─────────────────────────────────► applied, and done
//! ```
//!
//! Invariants:
//!
//! - Verdicts depend only on the log, never on local state, such as whether this node has evicted a result.
//! - The table is at the index where the state machine's batches end. A snapshot contains the table, with its
//!   results, as of exactly the snapshot's index (S13 members at their index).
//!
//! The table is bounded by the number of sessions (the least recently used is evicted), the number of
//! commands, and the total size of results. Only the last limit may differ between nodes.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use prost::Message;

use super::result_index::ResultIndex;
use super::session_notes::{SessionEntry, SessionNotes};
use crate::known_bugs::{self, Bug};
use crate::types::budget::to_size;
use crate::types::config::DEFAULT_MAX_CACHED_RESULT_BYTES;
use crate::types::machine::Outcome;
use crate::types::protobuf_fields::walk;
use crate::types::rejection::Rejection;
use crate::types::request::{InSession, SESSION_WINDOW};

/// The maximum number of completed commands that are remembered, across all sessions. It is part of the
/// protocol.
const COMMANDS: usize = 256 << 10;
/// Results up to this size are stored in their command's record, and only an erasure drops them.
const INLINE_BYTES: usize = 14;
/// The maximum number of skipped entries that are remembered, for a state machine that is behind the
/// snapshot. The list is part of the snapshot.
const PASSED: usize = 4096;

/// The decision on an entry of a session.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SessionVerdict {
    Apply,
    Again(EarlierApply),
    /// The session is unknown or has expired.
    Expired,
    /// The client has said that it no longer waits for this command.
    Past,
    /// The command is too far above the session's first open one.
    Beyond,
}

/// The outcome of a command that was applied before, at this index.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum EarlierApply {
    /// The result is still on its way from the machine.
    Pending {
        index: u64,
    },
    Known {
        index: u64,
        term: u64,
        result: Result<Bytes, String>,
    },
    /// The command was applied, but its result is no longer cached.
    Lost {
        index: u64,
    },
    /// The command was never applied, because a rejection entry came first (S27, prepare step).
    Rejected(Rejection),
}

/// The verdict that a command would get if it were the next entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forecast {
    Applied,
    /// It would be skipped, at any later index too.
    Skipped,
    BeyondWindow,
}

#[derive(Clone, Debug, PartialEq)]
enum KnownResult {
    Pending,
    Lost,
    /// A short result: its length, and its bytes.
    Inline(u8, [u8; INLINE_BYTES]),
    Boxed(Box<DoneResult>),
}

impl KnownResult {
    fn returned(result: impl AsRef<[u8]>, to_bytes: impl FnOnce() -> Bytes) -> Self {
        let (result, mut inline) = (result.as_ref(), [0; INLINE_BYTES]);
        match inline.get_mut(..result.len()).zip(u8::try_from(result.len()).ok()) {
            Some((place, len)) => {
                place.copy_from_slice(result);
                KnownResult::Inline(len, inline)
            }
            None => KnownResult::Boxed(Box::new(DoneResult::Returned(to_bytes()))),
        }
    }

    fn rejected(rejection: &Rejection) -> Self {
        KnownResult::Boxed(Box::new(DoneResult::Rejected(rejection.encode())))
    }

    fn stored(&self) -> Option<DoneResult> {
        match self {
            KnownResult::Pending | KnownResult::Lost => None,
            KnownResult::Inline(len, bytes) => {
                Some(DoneResult::Returned(Bytes::copy_from_slice(bytes.get(..usize::from(*len))?)))
            }
            KnownResult::Boxed(result) => Some(DoneResult::clone(result)),
        }
    }

    /// The size of the result or the message, if there is one that can be evicted.
    fn evictable_bytes(&self) -> Option<usize> {
        let KnownResult::Boxed(result) = self else { return None };
        match &**result {
            DoneResult::Returned(bytes) => Some(bytes.len()),
            DoneResult::Raised(text) => Some(text.len()),
            DoneResult::Rejected(data) => {
                Some(Rejection::from_encoded(data.clone()).message_len()).filter(|len| *len > 0)
            }
        }
    }

    /// Drops the result. A rejection keeps its error code.
    fn evict(&mut self) {
        *self = match self.stored() {
            Some(DoneResult::Rejected(data)) => Self::rejected(&Rejection::from_encoded(data).without_message()),
            _ => KnownResult::Lost,
        };
    }
}

/// A full table has [`COMMANDS`] of these, which must fit on the smallest node.
#[derive(Clone, Debug, PartialEq)]
struct AppliedCommand {
    sequence: u64,
    index: u64,
    term: u64,
    result: KnownResult,
}

impl AppliedCommand {
    fn earlier_apply(&self) -> EarlierApply {
        let AppliedCommand { index, term, .. } = *self;
        match self.result.stored() {
            Some(DoneResult::Returned(bytes)) => EarlierApply::Known { index, term, result: Ok(bytes) },
            Some(DoneResult::Raised(text)) => EarlierApply::Known { index, term, result: Err(text) },
            Some(DoneResult::Rejected(data)) => EarlierApply::Rejected(Rejection::from_encoded(data)),
            None if self.result == KnownResult::Pending => EarlierApply::Pending { index },
            None => EarlierApply::Lost { index },
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Session {
    first_open: u64,
    /// The index of the session's newest entry.
    used: u64,
    /// Sorted by sequence number.
    done: VecDeque<AppliedCommand>,
}

impl Session {
    /// Returns the position of a command in `done`, or the position at which to insert it.
    fn find(&self, sequence: u64) -> Result<usize, usize> {
        self.done.binary_search_by_key(&sequence, |done| done.sequence)
    }

    fn command_mut(&mut self, sequence: u64) -> Option<&mut AppliedCommand> {
        self.done.get_mut(self.find(sequence).ok()?)
    }
}

/// Identifies a command by its session and sequence number.
pub(crate) type CommandName = (u64, u64);

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Sessions {
    /// The maximum number of open sessions. It is part of the protocol.
    most: usize,
    open: BTreeMap<u64, Session>,
    /// The index of each session's newest entry → the session.
    used: BTreeMap<u64, u64>,
    /// The number of commands that are remembered, in all sessions together.
    commands: usize,
    results: ResultIndex<CommandName>,
    max_result_bytes: usize,
    /// The results of the commands before this index are not kept (S58, erasure).
    erased_index: u64,
    /// The index up to which every entry has its verdict.
    at: u64,
    /// The indexes of skipped commands, ascending. The list is complete from `passed_from` on.
    passed: VecDeque<u64>,
    passed_from: u64,
}

impl Sessions {
    /// Creates an empty table for a log that starts after `at`.
    pub fn new(most: u64, at: u64) -> Self {
        Sessions {
            most: usize::try_from(most).unwrap_or(usize::MAX).max(1),
            open: BTreeMap::new(),
            used: BTreeMap::new(),
            commands: 0,
            results: ResultIndex::default(),
            max_result_bytes: to_size(DEFAULT_MAX_CACHED_RESULT_BYTES),
            erased_index: 0,
            at,
            passed: VecDeque::new(),
            passed_from: 0,
        }
    }

    /// Returns the size that counts towards the limit on cached results.
    pub fn result_bytes(&self) -> u64 {
        self.results.bytes() as u64
    }

    /// Sets the limit on the total size of cached results.
    pub fn limit_results(&mut self, bytes: u64) {
        self.max_result_bytes = to_size(bytes);
        self.evict_results();
    }

    /// Drops the results of the commands before `index`, including those that are still on their way. The commands stay,
    /// so their retries are still skipped.
    pub fn erase_results(&mut self, index: u64) {
        if index <= self.erased_index {
            return;
        }
        self.erased_index = index;
        for done in self.open.values_mut().flat_map(|session| &mut session.done) {
            if done.index < index && done.result != KnownResult::Pending {
                let_go(&mut self.results, done);
                done.result.evict();
            }
        }
    }

    /// Whether the session still has commands below `first_open`.
    pub fn has_commands_below(&self, session: u64, first_open: u64) -> bool {
        self.open.get(&session).and_then(|session| session.done.front()).is_some_and(|done| done.sequence < first_open)
    }

    /// The index up to which every entry has its verdict.
    pub fn at(&self) -> u64 {
        self.at
    }

    /// Advances the table to index `to`. No entry in between may belong to a session.
    pub fn advance(&mut self, to: u64) {
        self.at = self.at.max(to);
    }

    /// Advances the table as far as the notes go, up to a durable state machine's applied index. `term_of`
    /// returns the term of an entry.
    pub fn follow(&mut self, notes: &SessionNotes, term_of: impl Fn(u64) -> Option<u64>) {
        for (index, entry) in notes.after(self.at) {
            match entry {
                SessionEntry::Opens(session) => self.open(index, session),
                SessionEntry::Closes(session) => self.close(index, session),
                SessionEntry::Command(place) => {
                    let term = term_of(index).unwrap_or_default();
                    if self.decide(index, term, place) == SessionVerdict::Apply {
                        self.record_result(index, (place.session, place.sequence), None);
                    }
                }
            }
        }
        self.advance(notes.known_upto());
    }

    /// Whether the verdicts from this index on can be reproduced.
    pub fn remembers(&self, index: u64) -> bool {
        index >= self.passed_from
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty() && self.passed.is_empty()
    }

    /// Opens the session of this number, as the entry at `index` says.
    pub fn open(&mut self, index: u64, session: u64) {
        if index <= self.at {
            return;
        }
        self.at = index;
        self.forget(session);
        self.open.insert(session, Session { used: index, ..Session::default() });
        self.used.insert(index, session);
        self.bound();
    }

    pub fn close(&mut self, index: u64, session: u64) {
        if index <= self.at {
            return;
        }
        self.at = index;
        self.forget(session);
    }

    /// Returns the verdict on the entry at `index`. Each entry is judged once, in order. For an entry up to
    /// `at`, which was judged before, the result only says whether to apply it.
    pub fn decide(&mut self, index: u64, term: u64, place: InSession) -> SessionVerdict {
        if index <= self.at {
            let passed = self.passed.binary_search(&index).is_ok();
            return if passed { SessionVerdict::Past } else { SessionVerdict::Apply };
        }
        self.at = index;
        let verdict = self.judge(index, term, place);
        if verdict != SessionVerdict::Apply {
            self.passed.push_back(index);
            if self.passed.len() > PASSED {
                self.passed_from = self.passed.pop_front().unwrap_or(index).saturating_add(1);
            }
        }
        verdict
    }

    /// Handles the rejection entry at `index`, and returns the outcome of its command. The error in `data` becomes that
    /// outcome, unless the table already has one.
    pub fn reject(&mut self, index: u64, term: u64, place: InSession, data: &[u8]) -> SessionVerdict {
        if index <= self.at {
            return SessionVerdict::Past;
        }
        self.at = index;
        match self.judge(index, term, place) {
            SessionVerdict::Apply => {
                let rejection = Rejection::decode(data);
                self.record(index, (place.session, place.sequence), KnownResult::rejected(&rejection));
                SessionVerdict::Again(EarlierApply::Rejected(rejection))
            }
            verdict => verdict,
        }
    }

    pub fn forecast(&self, place: InSession) -> Forecast {
        let Some(session) = self.open.get(&place.session) else { return Forecast::Skipped };
        match place.sequence.checked_sub(session.first_open.max(place.first_open)) {
            None => Forecast::Skipped,
            Some(_) if session.find(place.sequence).is_ok() => Forecast::Skipped,
            Some(above) if above >= SESSION_WINDOW => Forecast::BeyondWindow,
            Some(_) => Forecast::Applied,
        }
    }

    /// Returns the outcome of a command, if the table has seen it and still remembers it.
    pub fn outcome(&self, (session, sequence): CommandName) -> Option<EarlierApply> {
        let session = self.open.get(&session)?;
        Some(session.done.get(session.find(sequence).ok()?)?.earlier_apply())
    }

    /// The number of further commands that the table can take without evicting a session.
    pub fn room(&self) -> u64 {
        COMMANDS.saturating_sub(self.commands) as u64
    }

    fn judge(&mut self, index: u64, term: u64, place: InSession) -> SessionVerdict {
        let InSession { session: id, sequence, first_open, .. } = place;
        let Some(session) = self.open.get_mut(&id) else { return SessionVerdict::Expired };
        self.used.remove(&session.used);
        session.used = index;
        self.used.insert(index, id);
        if first_open > session.first_open {
            session.first_open = first_open;
            let ended = session.done.partition_point(|done| done.sequence < first_open);
            self.commands = self.commands.saturating_sub(ended);
            session.done.drain(..ended).for_each(|done| let_go(&mut self.results, &done));
            if session.done.capacity() / 2 > session.done.len().saturating_add(8) {
                session.done.shrink_to_fit();
            }
        }
        let Some(above) = sequence.checked_sub(session.first_open) else { return SessionVerdict::Past };
        let found = session.find(sequence);
        let before = found.ok().and_then(|at| session.done.get(at)).filter(|_| !known_bugs::on(Bug::AppliesAgain));
        if let Some(before) = before {
            return SessionVerdict::Again(before.earlier_apply());
        }
        if above >= SESSION_WINDOW {
            return SessionVerdict::Beyond;
        }
        if session.done.len() == session.done.capacity() {
            // Doubling would waste up to half of a full table.
            session.done.reserve_exact((session.done.len() / 8).max(4));
        }
        let at = found.inspect(|at| drop(session.done.remove(*at))).unwrap_or_else(|at| at);
        session.done.insert(at, AppliedCommand { sequence, index, term, result: KnownResult::Pending });
        self.commands = self.commands.saturating_add(1);
        self.bound();
        SessionVerdict::Apply
    }

    /// Evicts the least recently used sessions until the table is within its limits.
    fn bound(&mut self) {
        while self.open.len() > self.most || self.commands > COMMANDS {
            let Some((_, session)) = self.used.first_key_value().map(|(used, id)| (*used, *id)) else { return };
            self.forget(session);
        }
    }

    fn forget(&mut self, session: u64) {
        let Some(gone) = self.open.remove(&session) else { return };
        self.used.remove(&gone.used);
        self.commands = self.commands.saturating_sub(gone.done.len());
        gone.done.iter().for_each(|done| let_go(&mut self.results, done));
    }

    /// Caches the outcome of the command applied at `index`. `None` means that a durable state machine
    /// applied it before this start.
    pub fn record_result(&mut self, index: u64, name: CommandName, outcome: Option<&Outcome>) {
        let result = match outcome {
            Some(Ok(result)) if result.len() <= self.max_result_bytes.max(INLINE_BYTES) => {
                KnownResult::returned(result, || Bytes::copy_from_slice(result))
            }
            Some(Err(text)) => KnownResult::Boxed(Box::new(DoneResult::Raised(text.clone()))),
            _ => KnownResult::Lost,
        };
        self.record(index, name, result);
    }

    fn record(&mut self, index: u64, name: CommandName, result: KnownResult) {
        let of = self.open.get_mut(&name.0).and_then(|session| session.command_mut(name.1));
        let Some(done) = of.filter(|done| done.index == index && done.result == KnownResult::Pending) else { return };
        done.result = result;
        if index < self.erased_index {
            done.result.evict();
        }
        if let Some(bytes) = done.result.evictable_bytes() {
            self.results.insert(index, bytes, name);
            self.evict_results();
        }
    }

    fn evict_results(&mut self) {
        while let Some((session, sequence)) = self.results.pop_above(self.max_result_bytes) {
            if let Some(done) = self.open.get_mut(&session).and_then(|session| session.command_mut(sequence)) {
                done.result.evict();
            }
        }
    }

    /// Encodes the table for a snapshot at exactly [`at`](Self::at). An empty table encodes to no bytes.
    pub fn encode(&self) -> Vec<u8> {
        if self.is_empty() || known_bugs::on(Bug::SnapshotForgetsSessions) {
            return Vec::new();
        }
        let sessions = self.open.iter().map(|(id, session)| SessionRecord {
            id: *id,
            first_open: session.first_open,
            used: session.used,
            done: session.done.iter().map(DoneRecord::of).collect(),
        });
        let passed = self.passed.iter().copied().collect();
        Table { sessions: sessions.collect(), passed, passed_from: self.passed_from }.encode_to_vec()
    }

    /// Reads the table of a snapshot at `at`.
    pub fn decode(bytes: &[u8], most: u64, at: u64) -> Result<Self, String> {
        let mut sessions = Sessions::new(most, at);
        sessions.must_have_room(bytes)?;
        let table = Table::decode(bytes).map_err(|e| format!("its client session table cannot be read: {e}"))?;
        (sessions.passed, sessions.passed_from) = (table.passed.into(), table.passed_from);
        let whole = table.sessions.into_iter().try_for_each(|record| sessions.take(record));
        whole.ok_or("its client session table is inconsistent")?;
        Ok(sessions)
    }

    /// Checks the size of the table before anything is allocated for it. The shortest record takes
    /// two bytes in the file, and a hundred in memory.
    fn must_have_room(&self, bytes: &[u8]) -> Result<(), String> {
        let (mut open, mut commands, mut passed) = (0usize, 0usize, 0usize);
        let counted = walk(bytes, &mut |tag, field| match tag {
            1 => {
                open = open.saturating_add(1);
                walk(field, &mut |tag, _| {
                    commands = commands.saturating_add(usize::from(tag == 4));
                    Ok(())
                })
            }
            2 => {
                passed = passed.saturating_add(field.len());
                Ok(())
            }
            _ => Ok(()),
        });
        counted.map_err(|_| "its client session table cannot be read")?;
        // An index takes at most ten bytes in the file.
        if open > self.most || commands > COMMANDS || passed > PASSED.saturating_mul(10) {
            return Err(format!(
                "its client session table exceeds the limits, with {open} sessions and {commands} commands"
            ));
        }
        Ok(())
    }

    /// Adds one session from a snapshot's table. Returns `None` if any part of it is a duplicate.
    fn take(&mut self, mut record: SessionRecord) -> Option<()> {
        let done = VecDeque::with_capacity(record.done.len());
        let mut session = Session { first_open: record.first_open, used: record.used, done };
        record.done.sort_unstable_by_key(|done| done.sequence);
        for DoneRecord { sequence, index, term, result } in record.done {
            let result = match result {
                Some(DoneResult::Returned(bytes)) => KnownResult::returned(&bytes, || bytes.clone()),
                Some(other) => KnownResult::Boxed(Box::new(other)),
                None => KnownResult::Lost,
            };
            if let Some(bytes) = result.evictable_bytes() {
                self.results.insert(index, bytes, (record.id, sequence)).then_some(())?;
            }
            none_before(session.done.back().filter(|last| last.sequence == sequence))?;
            session.done.push_back(AppliedCommand { sequence, index, term, result });
        }
        self.commands = self.commands.saturating_add(session.done.len());
        none_before(self.used.insert(session.used, record.id))?;
        none_before(self.open.insert(record.id, session))
    }
}

fn let_go(results: &mut ResultIndex<CommandName>, done: &AppliedCommand) {
    if let Some(bytes) = done.result.evictable_bytes() {
        results.remove(done.index, bytes);
    }
}

/// Returns the sessions in the table of a snapshot at index `at`.
pub fn open_sessions(table: &[u8], at: u64) -> Result<Vec<u64>, String> {
    Ok(Sessions::decode(table, u64::MAX, at)?.open.into_keys().collect())
}

fn none_before<T>(before: Option<T>) -> Option<()> {
    before.is_none().then_some(())
}

/// The form of [`Sessions`] in a snapshot's file.
#[derive(Clone, PartialEq, prost::Message)]
struct Table {
    #[prost(message, repeated, tag = "1")]
    sessions: Vec<SessionRecord>,
    #[prost(uint64, repeated, tag = "2")]
    passed: Vec<u64>,
    #[prost(uint64, tag = "3")]
    passed_from: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct SessionRecord {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    first_open: u64,
    #[prost(uint64, tag = "3")]
    used: u64,
    #[prost(message, repeated, tag = "4")]
    done: Vec<DoneRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DoneRecord {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
    /// The result, or `None` if it is not kept.
    #[prost(oneof = "DoneResult", tags = "4, 5, 11")]
    result: Option<DoneResult>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum DoneResult {
    #[prost(bytes = "bytes", tag = "4")]
    Returned(Bytes),
    #[prost(string, tag = "5")]
    Raised(String),
    #[prost(bytes = "bytes", tag = "11")]
    Rejected(Bytes),
}

impl DoneRecord {
    fn of(done: &AppliedCommand) -> Self {
        DoneRecord { sequence: done.sequence, index: done.index, term: done.term, result: done.result.stored() }
    }
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
