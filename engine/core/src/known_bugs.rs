//! Known faults of Raft systems, which can be put back one at a time. They test the simulator: one
//! that does not find them is not worth its seeds.
//!
//! The faults exist only with the feature `known-bugs`, which nothing enables but the simulator's
//! own test. Without it [`on`] is a constant `false`, and nothing of this is in the program. Where
//! raft itself keeps the rule that a fault breaks, the fault sits at the border to raft: in
//! messages, storage and hard state.
//!
//! Nothing that a node does may live here. Each fault is one `if` at the place where its rule is
//! kept; this module has what a fault needs beyond that.

use super::Core;
use crate::types::entry::Entry;

/// A fault that somebody once shipped, or that one of our rules (S1 …) exists to prevent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A message that promises durability leaves before its write is durable (S1, persist before
    /// send; etcd #14370, NATS 2.12.1).
    AcknowledgesBeforeSync,
    /// The hard state is written without the vote.
    ForgetsItsVote,
    /// Votes leave without waiting for the disk, as heartbeat responses do (S2, answers that
    /// promise nothing, applied too widely).
    VotesPassTheDisk,
    /// Messages of a Ready without a write do not wait for the write in flight (S3, wait for the
    /// write in flight).
    ReadyWithoutWriteDoesNotWait,
    /// A single voter that wins at once sends messages before its term is durable (S1, persist
    /// before send).
    SendsBeforeItsTermIsDurable,
    /// A conflicting suffix of the log stays behind the entries that a new leader sends.
    KeepsConflictingSuffix,
    /// An entry of an earlier term counts as committed once a majority has it (Raft §5.4.2).
    CommitsEntriesOfOldTerms,
    /// The context of a ReadIndex request is used again (etcd #20418).
    ReusesReadContext,
    /// A leader answers reads without confirming that it still leads.
    ReadsWithoutAsking,
    /// A follower's ReadIndex request is answered without a majority.
    AnswersWithoutMajority,
    /// A read does not wait until the state machine has applied what was committed before it.
    ReadsBeforeApplied,
    /// The snapshot that the log names is not restored at start.
    DoesNotRestoreAtStart,
    /// The replay at start begins with an entry that the restored snapshot already contains.
    ReplaysOverTheSnapshot,
    /// A membership change counts as soon as it is appended, and stays when its entry is
    /// overwritten.
    MembersAtAppend,
    /// A result goes to the request with the same number, even if the entry came from another node
    /// or another start.
    RepliesByBareCounter,
    /// A snapshot that is taken in the middle of a replay carries the members of the snapshot
    /// before it (commit a766a06).
    SnapshotWithOldMembers,
    /// A received snapshot leaves a longer log in place that contradicts it (hashicorp/raft #697).
    InstallKeepsTheLog,
    /// A forward that is not answered in time is sent again (Redis-Raft #13).
    SendsForwardsAgain,
    /// A forward that arrives twice is appended twice (S15, three outcomes).
    TakesForwardsTwice,
    /// A request that a snapshot overtook is reported as certainly not done (S15, three outcomes).
    OvertakenMeansNotDone,
    /// A leader goes on leading with a hung disk (S4, hung disk; etcd #13527).
    LeadsWithHungDisk,
    /// New ids are counted from the present members, so that the id of a removed one comes again
    /// (S12, ids are never reused).
    ReusesIds,
    /// A snapshot carries neither the counter of ids nor the spent ids (S12, ids are never reused).
    SnapshotForgetsIds,
    /// A forward whose answer was lost is never given up, and its caller waits for ever
    /// (hashicorp/raft #498).
    ForwardsWithoutEnd,
    /// Files of older snapshots are deleted when a new one is complete, not when the log names it
    /// (S6, snapshot before log).
    PrunesBeforeTheLogNamesIt,
    /// A node with a fresh directory votes before it has found a majority of fresh founders (S11,
    /// who founds).
    FreshDirectoriesVote,
    /// A member that was greeted before the cluster was founded is not greeted again. A founder
    /// whose own founding did not last then hears nobody any more (found by seed 115).
    GreetsFoundersOnce,
    /// The time in the log may go back with the leader's clock.
    ClockGoesBack,
    /// Entries are merged into an earlier append wherever that append stands in the log (raft's own
    /// `batch_append`).
    MergesAppendsBlindly,
    /// The configuration is stored without a commit index at or above its own (S7, commit at start;
    /// S13, members at their index).
    StoresMembersAboveCommit,
    /// A caller that the state machine's side has already answered gets another answer from the
    /// core (P3, results by name).
    AnswersTwice,
    /// A session's command that comes again is applied again (Raft thesis §6.3).
    AppliesAgain,
    /// A snapshot does not carry the table of client sessions (S13, members at their index, and
    /// what was done in sessions up to there).
    SnapshotForgetsSessions,
    /// A state machine that kept its state skips a replay, and the table of client sessions skips
    /// it too.
    SkipsSessions,
    /// A member whose directory went back in time is let in (S21, older copies).
    TrustsOldCopies,
    /// A version of the state machine comes into force without a question to the members (S22,
    /// versions).
    SetsVersionsUnasked,
    /// A state machine is given commands of a version that its program does not know (S22,
    /// versions).
    AppliesUnknownVersions,
    /// A node goes on after the entry of a library format that it does not support (S24, library
    /// format).
    AppliesUnknownFormats,
    /// The handshake accepts a node that does not support the active library format (S24, library
    /// format).
    AcceptsOlderFormats,
}

#[cfg(feature = "known-bugs")]
impl Bug {
    pub const ALL: [Bug; 39] = [
        Bug::AcknowledgesBeforeSync,
        Bug::ForgetsItsVote,
        Bug::VotesPassTheDisk,
        Bug::ReadyWithoutWriteDoesNotWait,
        Bug::SendsBeforeItsTermIsDurable,
        Bug::KeepsConflictingSuffix,
        Bug::CommitsEntriesOfOldTerms,
        Bug::ReusesReadContext,
        Bug::ReadsWithoutAsking,
        Bug::AnswersWithoutMajority,
        Bug::ReadsBeforeApplied,
        Bug::DoesNotRestoreAtStart,
        Bug::ReplaysOverTheSnapshot,
        Bug::MembersAtAppend,
        Bug::RepliesByBareCounter,
        Bug::SnapshotWithOldMembers,
        Bug::InstallKeepsTheLog,
        Bug::SendsForwardsAgain,
        Bug::TakesForwardsTwice,
        Bug::OvertakenMeansNotDone,
        Bug::LeadsWithHungDisk,
        Bug::ReusesIds,
        Bug::SnapshotForgetsIds,
        Bug::ForwardsWithoutEnd,
        Bug::PrunesBeforeTheLogNamesIt,
        Bug::FreshDirectoriesVote,
        Bug::GreetsFoundersOnce,
        Bug::ClockGoesBack,
        Bug::MergesAppendsBlindly,
        Bug::StoresMembersAboveCommit,
        Bug::AnswersTwice,
        Bug::AppliesAgain,
        Bug::SnapshotForgetsSessions,
        Bug::SkipsSessions,
        Bug::TrustsOldCopies,
        Bug::SetsVersionsUnasked,
        Bug::AppliesUnknownVersions,
        Bug::AppliesUnknownFormats,
        Bug::AcceptsOlderFormats,
    ];
}

#[cfg(feature = "known-bugs")]
thread_local! {
    static PUT_BACK: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Puts one fault back for all cores of this thread, or none.
#[cfg(feature = "known-bugs")]
pub fn put_back(bug: Option<Bug>) {
    PUT_BACK.set(bug);
}

/// Whether this fault was put back.
#[cfg(feature = "known-bugs")]
pub(crate) fn on(bug: Bug) -> bool {
    PUT_BACK.get() == Some(bug)
}

#[cfg(not(feature = "known-bugs"))]
pub(crate) const fn on(_: Bug) -> bool {
    false
}

impl Core {
    /// Carries out [`Bug::CommitsEntriesOfOldTerms`].
    pub(super) fn commit_too_much(&mut self) {
        let (majority, _) = self.raw.raft.mut_prs().maximal_committed_index();
        let log = &mut self.raw.raft.raft_log;
        if majority > log.committed && majority <= log.last_index() {
            log.commit_to(majority);
        }
    }

    /// Carries out [`Bug::KeepsConflictingSuffix`].
    pub(super) fn keep_conflicting_suffix(&self, entries: &mut Vec<Entry>) {
        if let (Some(first), Some(last)) = (entries.first().map(|e| e.index), entries.last().map(|e| e.index)) {
            if first <= self.raw.store().last() {
                self.raw.store().for_each(last.saturating_add(1), u64::MAX, |entry| {
                    entries.push(entry.clone());
                    true
                });
            }
        }
    }
}
