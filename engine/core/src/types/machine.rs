//! The interface between the core and the user's state machine: the core makes requests in log
//! order, and the answers may come from any thread.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::checksum::crc32c;
use super::entry::Entry;
use super::error::Error;
use super::prepare::{PrepareBatch, PrepareVerdict};
use super::request::Token;
use super::verification::SliceDigest;

/// A command of an [`ApplyBatch`]. [`ApplyBatch::command`] returns its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyEntry {
    pub index: u64,
    pub term: u64,
    /// The leader's clock when it accepted the command, in microseconds since 1970. It never decreases within
    /// the log.
    pub time_us: u64,
    /// Whether the result is needed: a caller on this node waits for it, the cluster compares
    /// results, or the command belongs to a client session.
    pub wanted: bool,
    /// The request on this node that waits for the result. 0 if there is none, or if the core needs
    /// the result first, to compare it or to keep it for a client session.
    pub token: Token,
    pub location: EntryLocation,
}

/// The location of an entry within the log chunks that its batch holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryLocation {
    piece: usize,
    at: usize,
}

/// Committed commands, in log order. Their bytes are not copied: the batch shares them with the
/// log.
#[derive(Clone, Debug, Default)]
pub struct ApplyBatch {
    /// The number of the request, which the answer repeats. It rises by one with each request to
    /// the state machine.
    pub id: u64,
    /// The state machine's applied index after this batch. It may be above the last command, because the log
    /// also contains internal entries.
    pub last_index: u64,
    pub last_term: u64,
    pub entries: Vec<ApplyEntry>,
    /// The state machine version in which these commands are applied; 0 if the application declares no
    /// versions. A batch without commands activates this version (S22, versions).
    pub version: u32,
    /// The library format in which these commands are applied (S24, library format). `None` if the
    /// state machine only supports format 1.
    pub format: Option<u32>,
    pieces: Vec<Arc<Vec<Entry>>>,
    bytes: usize,
}

impl ApplyBatch {
    /// Makes a batch of these commands, all in one term, starting at `first_index`. For tests of
    /// state machines.
    pub fn of(first_index: u64, term: u64, commands: &[&[u8]]) -> Self {
        let entry =
            |(index, command): (u64, &&[u8])| Entry { index, term, data: command.to_vec().into(), ..Entry::default() };
        let piece = Arc::new((first_index..).zip(commands).map(entry).collect::<Vec<_>>());
        let mut batch = ApplyBatch { last_index: first_index, last_term: term, ..ApplyBatch::default() };
        for (at, Entry { index, .. }) in piece.iter().enumerate() {
            let location = EntryLocation::default();
            batch.push(&piece, at, ApplyEntry { index: *index, term, time_us: 0, wanted: false, token: 0, location });
        }
        batch.last_index = batch.entries.last().map_or(first_index, |entry| entry.index);
        batch
    }

    /// An empty batch with room for this many entries.
    pub fn with_capacity(entries: usize) -> Self {
        ApplyBatch { entries: Vec::with_capacity(entries), ..ApplyBatch::default() }
    }

    /// Adds the entry at position `at` of `piece` as `command`, whose `location` is set here.
    pub fn push(&mut self, piece: &Arc<Vec<Entry>>, at: usize, command: ApplyEntry) {
        let Some(entry) = piece.get(at) else { return };
        if !self.pieces.last().is_some_and(|last| Arc::ptr_eq(last, piece)) {
            self.pieces.push(Arc::clone(piece));
        }
        let location = EntryLocation { piece: self.pieces.len().saturating_sub(1), at };
        self.bytes = self.bytes.saturating_add(entry.data.len());
        self.entries.push(ApplyEntry { location, ..command });
    }

    /// The bytes of an entry of this batch.
    pub fn command(&self, entry: &ApplyEntry) -> &[u8] {
        self.pieces
            .get(entry.location.piece)
            .and_then(|piece| piece.get(entry.location.at))
            .map_or(&[], |entry| &entry.data)
    }

    /// All entries with their bytes, in order.
    pub fn commands(&self) -> impl Iterator<Item = (&ApplyEntry, &[u8])> {
        self.entries.iter().map(|entry| (entry, self.command(entry)))
    }

    /// The bytes of all commands together.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// A request to the state machine. At most a few are outstanding. Each is answered once, in order.
#[derive(Clone, Debug)]
pub enum MachineRequest {
    Apply(ApplyBatch),
    /// Judges commands on the leader before they are logged (S27, prepare step).
    Prepare(PrepareBatch),
    /// Captures the state at exactly `index`.
    Snapshot {
        id: u64,
        index: u64,
        term: u64,
    },
    /// Replaces the state by the one in this file.
    Restore {
        id: u64,
        index: u64,
        term: u64,
        path: PathBuf,
        size: u64,
    },
    /// Hashes the slice of the state that `cursor` names, at exactly `index` (S25, state digests).
    Digest {
        id: u64,
        index: u64,
        term: u64,
        cursor: Bytes,
    },
}

impl MachineRequest {
    pub fn id(&self) -> u64 {
        match self {
            MachineRequest::Apply(batch) => batch.id,
            MachineRequest::Prepare(batch) => batch.id,
            MachineRequest::Snapshot { id, .. } | MachineRequest::Restore { id, .. } => *id,
            MachineRequest::Digest { id, .. } => *id,
        }
    }
}

/// A query for the state machine. It is not ordered with the other requests: it may see the current state, or
/// the state after any later request. Its result may be late, or never arrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineQuery {
    /// The id that the response carries. It is independent of the ids of [`MachineRequest`].
    pub id: u64,
    pub data: Bytes,
    /// Whether callers are waiting for the result to change. The application may invalidate the result by
    /// this id ([`MachineAnswer::Applied`]).
    pub is_watched: bool,
    /// Identifies the client's connection, so that callers can take turns. It is 0 for this node's application.
    pub caller: u64,
    /// How many microseconds it may wait behind other queries. After that, answer [`MachineAnswer::QuerySkipped`].
    pub start_within: Option<u64>,
}

/// The outcome of a command: the bytes for the proposer, or the exception that it raised (type name
/// and text).
pub type Outcome = Result<Vec<u8>, String>;

/// The result of one command of a batch that is still being applied.
#[derive(Debug)]
pub enum EarlyResult {
    Kept(Vec<u8>),
    /// The reply budget had no room for it. Nodes still compare its digest (S17, divergence).
    Dropped {
        bytes: usize,
        digest: u64,
    },
}

impl EarlyResult {
    pub fn dropped(result: &[u8]) -> Self {
        EarlyResult::Dropped { bytes: result.len(), digest: outcome_digest(Ok(result)) }
    }
}

/// How long a batch of commands took, in microseconds (S39, admission).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchTime {
    /// From when the application began the batch until it had finished it.
    pub duration: u64,
    /// The part of that in which it ran these commands, and nothing else.
    pub run_time: u64,
}

/// The state machine's answer to the request with the same id.
#[derive(Debug)]
pub enum MachineAnswer {
    /// The outcomes of all commands that raised and of all `wanted` ones, in ascending order of
    /// index. The other commands returned normally.
    ///
    /// An outcome at index 0, which no entry has, lists the watched queries whose results the batch may have
    /// changed, as 8-byte little-endian ids. Without it, every result may have changed.
    Applied {
        id: u64,
        outcomes: Vec<(u64, Outcome)>,
    },
    /// Like `Applied`, but the state machine's side has already replied to the callers whose commands are not
    /// in `outcomes`. Their requests end here, without a completion.
    AppliedAndTold {
        id: u64,
        outcomes: Vec<(u64, Outcome)>,
    },
    /// The result of the `wanted` command at `index`, ahead of the answer to its batch, which then omits it.
    EarlyResult {
        id: u64,
        index: u64,
        result: EarlyResult,
    },
    /// The command at `index` raised, and the process may have caused that instead of the command (S17, divergence).
    /// It precedes the answer to the command's batch.
    Doubtful {
        index: u64,
    },
    /// This query was not run, because it waited too long behind others or was cancelled. The id 0 stands for a query
    /// of the application's own, which the core never saw.
    QuerySkipped {
        id: u64,
    },
    /// The reply budget had no room for the result of this query.
    QueryResultDropped {
        id: u64,
        bytes: usize,
    },
    /// One verdict for each command of a [`PrepareBatch`], in order.
    Prepared {
        id: u64,
        verdicts: Vec<PrepareVerdict>,
        /// Whether uncommitted work stays open for later batches (S36, transactions).
        in_transaction: bool,
    },
    /// Asks for the commands that got [`PrepareVerdict::Wait`] to be offered again. It answers no request.
    Wake,
    /// The size of the state in bytes. It answers no request, and precedes the answer to the one that changed the size.
    StateSize(u64),
    /// The state was captured. The shell writes its bytes to a file, or has written them already.
    Snapshot {
        id: u64,
        result: Result<(), String>,
    },
    Restored {
        id: u64,
    },
    Digested {
        id: u64,
        digest: SliceDigest,
    },
    /// The state machine cannot continue, so the node stops. `index` is the command that it stopped at, which
    /// counts as not applied.
    Failed {
        id: u64,
        index: u64,
        error: Error,
    },
}

/// Returns the digest of one outcome. For a command that raised, only that fact counts, because messages may
/// contain addresses. Otherwise the result bytes count.
pub(crate) fn outcome_digest(outcome: Result<&[u8], ()>) -> u64 {
    match outcome {
        Err(()) => 1,
        Ok(bytes) => 1 << 63 | (bytes.len() as u64) << 32 | u64::from(crc32c(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(first: u64, says: &[&'static str]) -> Arc<Vec<Entry>> {
        let entry =
            |(index, data): (u64, &&'static str)| Entry { index, data: data.as_bytes().into(), ..Entry::default() };
        Arc::new((first..).zip(says).map(entry).collect())
    }

    #[test]
    fn commands_are_read_where_the_log_has_them() {
        let pieces = [piece(3, &["a", "not for the machine", "bc"]), piece(6, &["", "def"])];
        let mut batch = ApplyBatch::default();
        for (piece, at) in [(0, 0), (0, 2), (1, 0), (1, 1), (1, 9)] {
            let index = pieces[piece].get(at).map_or(0, |entry| entry.index);
            let location = EntryLocation::default();
            batch.push(
                &pieces[piece],
                at,
                ApplyEntry { index, term: 1, time_us: 2, wanted: false, token: 0, location },
            );
        }
        let said: Vec<_> = batch.commands().map(|(entry, command)| (entry.index, command)).collect();
        assert_eq!(said, [(3, &b"a"[..]), (5, b"bc"), (6, b""), (7, b"def")], "what is in no piece is no command");
        assert_eq!(batch.bytes(), 6);
        assert_eq!(batch.pieces.len(), 2, "each piece is held once");
        assert_eq!(batch.command(&batch.entries[3]).as_ptr(), pieces[1][1].data.as_ptr(), "nothing is copied");
        drop(pieces);
        assert_eq!(batch.command(&batch.entries[1]), b"bc", "the batch keeps its pieces alive");
    }

    #[test]
    fn a_batch_of_given_commands_ends_at_the_last_of_them() {
        for (commands, last) in [(vec![], 7), (vec![&b"x"[..]], 7), (vec![b"x", b"yz", b""], 9)] {
            let batch = ApplyBatch::of(7, 3, &commands);
            assert_eq!((batch.last_index, batch.last_term), (last, 3));
            assert!(batch.commands().map(|(_, command)| command).eq(commands));
            assert!(batch.entries.iter().map(|entry| entry.index).eq((7..).take(batch.entries.len())));
        }
    }
}
