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
//! commands, and the total size of results.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use prost::Message;

use super::session_notes::{SessionEntry, SessionNotes};
use crate::known_bugs::{self, Bug};
use crate::types::machine::Outcome;
use crate::types::protobuf_fields::walk;
use crate::types::rejection::Rejection;
use crate::types::request::{InSession, SESSION_WINDOW};

/// The maximum number of completed commands that are remembered, across all sessions. It is part of the
/// protocol.
const COMMANDS: usize = 256 << 10;
/// The maximum total size of cached results, in bytes.
const RESULTS: usize = 16 << 20;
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
    Known(Result<Bytes, String>),
    Lost,
    Rejected(Rejection),
}

#[derive(Clone, Debug, PartialEq)]
struct AppliedCommand {
    index: u64,
    term: u64,
    result: KnownResult,
}

impl AppliedCommand {
    /// Whether there is a result or a message that can be evicted.
    fn is_cached(&self) -> bool {
        matches!(self.result, KnownResult::Known(_)) || self.bytes() > 0
    }

    fn bytes(&self) -> usize {
        match &self.result {
            KnownResult::Known(Ok(bytes)) => bytes.len(),
            KnownResult::Known(Err(text)) => text.len(),
            KnownResult::Rejected(rejection) => rejection.message_len(),
            KnownResult::Pending | KnownResult::Lost => 0,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Session {
    first_open: u64,
    /// The index of the session's newest entry.
    used: u64,
    done: BTreeMap<u64, AppliedCommand>,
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
    /// The index of each entry whose result is kept → its command.
    results: BTreeMap<u64, CommandName>,
    result_bytes: usize,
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
            results: BTreeMap::new(),
            result_bytes: 0,
            at,
            passed: VecDeque::new(),
            passed_from: 0,
        }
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
                self.record(index, (place.session, place.sequence), KnownResult::Rejected(rejection.clone()));
                SessionVerdict::Again(EarlierApply::Rejected(rejection))
            }
            verdict => verdict,
        }
    }

    pub fn forecast(&self, place: InSession) -> Forecast {
        let Some(session) = self.open.get(&place.session) else { return Forecast::Skipped };
        match place.sequence.checked_sub(session.first_open.max(place.first_open)) {
            None => Forecast::Skipped,
            Some(_) if session.done.contains_key(&place.sequence) => Forecast::Skipped,
            Some(above) if above >= SESSION_WINDOW => Forecast::BeyondWindow,
            Some(_) => Forecast::Applied,
        }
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
            let open = session.done.split_off(&first_open);
            let ended = std::mem::replace(&mut session.done, open);
            self.commands = self.commands.saturating_sub(ended.len());
            ended.values().for_each(|done| self.let_go(done));
        }
        let Some(session) = self.open.get_mut(&id) else { return SessionVerdict::Expired };
        let Some(above) = sequence.checked_sub(session.first_open) else { return SessionVerdict::Past };
        let before = session.done.get(&sequence).filter(|_| !known_bugs::on(Bug::AppliesAgain));
        if let Some(AppliedCommand { index, term, result }) = before.cloned() {
            return SessionVerdict::Again(match result {
                KnownResult::Pending => EarlierApply::Pending { index },
                KnownResult::Known(result) => EarlierApply::Known { index, term, result },
                KnownResult::Lost => EarlierApply::Lost { index },
                KnownResult::Rejected(rejection) => EarlierApply::Rejected(rejection),
            });
        }
        if above >= SESSION_WINDOW {
            return SessionVerdict::Beyond;
        }
        session.done.insert(sequence, AppliedCommand { index, term, result: KnownResult::Pending });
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
        gone.done.values().for_each(|done| self.let_go(done));
    }

    fn let_go(&mut self, done: &AppliedCommand) {
        if self.results.remove(&done.index).is_some() {
            self.result_bytes = self.result_bytes.saturating_sub(done.bytes());
        }
    }

    /// Caches the outcome of the command applied at `index`. `None` means that a durable state machine
    /// applied it before this start.
    pub fn record_result(&mut self, index: u64, name: CommandName, outcome: Option<&Outcome>) {
        let result = outcome.map_or(KnownResult::Lost, |outcome| KnownResult::Known(outcome.clone().map(Bytes::from)));
        self.record(index, name, result);
    }

    fn record(&mut self, index: u64, name: CommandName, result: KnownResult) {
        let of = self.open.get_mut(&name.0).and_then(|session| session.done.get_mut(&name.1));
        let Some(done) = of.filter(|done| done.index == index && done.result == KnownResult::Pending) else { return };
        done.result = result;
        if done.is_cached() {
            self.result_bytes = self.result_bytes.saturating_add(done.bytes());
            self.results.insert(index, name);
        }
        while self.result_bytes > RESULTS {
            let Some((_, (session, sequence))) = self.results.pop_first() else { return };
            let oldest = self.open.get_mut(&session).and_then(|session| session.done.get_mut(&sequence));
            if let Some(done) = oldest {
                self.result_bytes = self.result_bytes.saturating_sub(done.bytes());
                done.result = match &done.result {
                    KnownResult::Rejected(rejection) => KnownResult::Rejected(rejection.without_message()),
                    _ => KnownResult::Lost,
                };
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
            done: session.done.iter().map(|(sequence, done)| DoneRecord::of(*sequence, done)).collect(),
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
    fn take(&mut self, record: SessionRecord) -> Option<()> {
        let mut session = Session { first_open: record.first_open, used: record.used, done: BTreeMap::new() };
        for DoneRecord { sequence, index, term, result } in record.done {
            let result = match result {
                Some(DoneResult::Returned(bytes)) => KnownResult::Known(Ok(bytes)),
                Some(DoneResult::Raised(text)) => KnownResult::Known(Err(text)),
                Some(DoneResult::Rejected(data)) => KnownResult::Rejected(Rejection::decode(&data)),
                None => KnownResult::Lost,
            };
            let done = AppliedCommand { index, term, result };
            if done.is_cached() {
                self.result_bytes = self.result_bytes.saturating_add(done.bytes());
                none_before(self.results.insert(index, (record.id, sequence)))?;
            }
            none_before(session.done.insert(sequence, done))?;
        }
        self.commands = self.commands.saturating_add(session.done.len());
        none_before(self.used.insert(session.used, record.id))?;
        none_before(self.open.insert(record.id, session))
    }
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
    fn of(sequence: u64, done: &AppliedCommand) -> Self {
        let result = match &done.result {
            KnownResult::Known(Ok(bytes)) => Some(DoneResult::Returned(bytes.clone())),
            KnownResult::Known(Err(text)) => Some(DoneResult::Raised(text.clone())),
            KnownResult::Rejected(rejection) => Some(DoneResult::Rejected(rejection.encode())),
            KnownResult::Pending | KnownResult::Lost => None,
        };
        DoneRecord { sequence, index: done.index, term: done.term, result }
    }
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
