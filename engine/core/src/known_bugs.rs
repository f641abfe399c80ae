//! Known bugs of Raft systems, which can be injected one at a time to check that the simulator finds them.
//!
//! The bugs exist only with the `known-bugs` feature, which only the simulator's own test enables. Without
//! it, [`on`] is a constant `false` and all of this is compiled out. Where raft itself enforces the rule that
//! a bug breaks, the bug is injected at the boundary with raft: in messages, storage and hard state.
//!
//! No production logic may live here. Each bug is one `if` at the place that enforces its rule; this module
//! holds any extra code that a bug needs.

use crate::log_cache::LogCache;
use crate::types::entry::Entry;

/// A bug that a real system has shipped, or that one of our rules (S1 …) exists to prevent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A message that promises durability is sent before its write is durable (S1, persist before send; etcd
    /// #14370, NATS 2.12.1).
    AcknowledgesBeforeSync,
    /// The hard state is written without the vote.
    ForgetsItsVote,
    /// Votes are sent without waiting for the disk, like heartbeat responses (S2, replies
    /// that need no sync, applied too widely).
    VotesPassTheDisk,
    /// Messages of a Ready without a write do not wait for the write in flight (S3, wait for the
    /// write in flight).
    ReadyWithoutWriteDoesNotWait,
    /// A single voter that wins immediately sends messages before its term is durable (S1, persist before send).
    SendsBeforeItsTermIsDurable,
    /// A conflicting log suffix is kept after the entries that a new leader sends.
    KeepsConflictingSuffix,
    /// An entry of an earlier term counts as committed once a majority has it (Raft §5.4.2).
    CommitsEntriesOfOldTerms,
    /// The context of a ReadIndex request is reused (etcd #20418).
    ReusesReadContext,
    /// A leader answers reads without confirming that it still leads.
    ReadsWithoutAsking,
    /// A follower's ReadIndex request is answered without a majority.
    AnswersWithoutMajority,
    /// A read does not wait until the state machine has applied what was committed before it.
    ReadsBeforeApplied,
    /// The snapshot that the log references is not restored at startup.
    DoesNotRestoreAtStart,
    /// The replay at start begins with an entry that the restored snapshot already contains.
    ReplaysOverTheSnapshot,
    /// A membership change takes effect as soon as it is appended, and survives when its entry is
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
    /// A forward that times out is retried (Redis-Raft #13).
    SendsForwardsAgain,
    /// A forward that arrives twice is appended twice (S15, three outcomes).
    TakesForwardsTwice,
    /// A request that a snapshot overtook is reported as not committed (S15, three outcomes).
    OvertakenMeansNotDone,
    /// A leader with a hung disk does not step down (S4, hung disk; etcd #13527).
    LeadsWithHungDisk,
    /// New ids are derived from the current members, so the id of a removed member is reused (S12, ids are
    /// never reused).
    ReusesIds,
    /// A snapshot carries neither the counter of ids nor the spent ids (S12, ids are never reused).
    SnapshotForgetsIds,
    /// A forward whose response was lost never times out, so its caller waits forever (hashicorp/raft #498).
    ForwardsWithoutEnd,
    /// Older snapshot files are deleted as soon as a new one is complete, before the log references it (S6,
    /// snapshot before log).
    PrunesBeforeTheLogNamesIt,
    /// A node with a fresh directory votes before it has seen a majority of fresh initial members (S11, cluster
    /// bootstrap).
    FreshDirectoriesVote,
    /// A handshake from before the bootstrap is not repeated afterwards. An initial member whose own
    /// bootstrap entry was overwritten then ignores all peers (found by seed 115).
    GreetsFoundersOnce,
    /// Log time can go backwards with the leader's clock.
    ClockGoesBack,
    /// Entries are merged into an earlier append regardless of its position in the log (raft's own
    /// `batch_append`).
    MergesAppendsBlindly,
    /// The configuration is stored without a commit index at or above its own (S7, commit at start;
    /// S13, members at their index).
    StoresMembersAboveCommit,
    /// A caller that already got its reply from the state machine's side gets a second one from the core (P3,
    /// results by name).
    AnswersTwice,
    /// A retried session command is applied twice (Raft thesis §6.3).
    AppliesAgain,
    /// A snapshot omits the client session table (S13, members at their index, which also covers sessions).
    SnapshotForgetsSessions,
    /// A state machine that kept its state skips a replay, and the table of client sessions skips
    /// it too.
    SkipsSessions,
    /// A member whose directory was rolled back is accepted (S21, older copies).
    TrustsOldCopies,
    /// A state machine version is activated without checking that the members support it (S22, versions).
    SetsVersionsUnasked,
    /// A state machine receives commands of a version that its application does not support (S22, versions).
    AppliesUnknownVersions,
    /// A node continues past the entry that activates a library format it does not support (S24, library
    /// format).
    AppliesUnknownFormats,
    /// The handshake accepts a node that does not support the active library format (S24, library
    /// format).
    AcceptsOlderFormats,
    /// The leader prepares commands before its state machine has the earlier ones (S27, prepare step).
    PreparesBeforeApplied,
    /// The leader prepares a command without checking its session, so a retry fails on its own effects.
    PreparesRetries,
    /// The rejection of a retry is reported as final without an entry, so a delayed copy can still be applied.
    RejectsRetriesUnlogged,
    /// Replies and rejections are released before the state that they came from is confirmed.
    AnswersUnconfirmed,
    /// A snapshot is taken between the fragments of a command (S34, fragments).
    SnapshotsBetweenFragments,
    /// The state machine is not told that a new term has cut off a command's fragments.
    KeepsFragmentsOfOldTerms,
    /// The switch copies a state without comparing the members first (S35, switch).
    SwitchesUnverified,
    /// Commands follow the switch before a majority has the copy.
    ConfirmsCopyEarly,
    /// A slice is hashed wherever the current batch ends, instead of at its entry (S25, state digests).
    HashesAtAnyIndex,
    /// A member keeps applying commands to its own state after a repair entry (S26, repair).
    AppliesPastRepair,
    /// A member behind a compacted log accepts the leader's snapshot without saving a backup (S26, repair).
    ReplacesStateWithoutBackup,
    /// After a crash, a durable state machine continues from its state from before a repair (S26, repair).
    KeepsUnrepairedState,
    /// A closed stream counts as the leader's death, without a refused redial (S31, fast failover).
    TakesResetsForDeaths,
    /// A refused voter campaigns as in a leadership transfer, which overrides the others' leases (S31, fast
    /// failover).
    ForcesVotesAfterRefusal,
    /// What was lost with a stream is not repeated on the next one, so requests wait for a timeout (S15, three
    /// outcomes).
    WaitsAfterReset,
    /// A stopping node keeps storing commands, which its final snapshot lacks (S41, graceful stop).
    StoresCommandsAfterSealing,
    /// A leader logs commands although no majority stays to commit them (S41, graceful stop).
    LogsWhileClusterStops,
}

#[cfg(feature = "known-bugs")]
impl Bug {
    pub const ALL: [Bug; 56] = [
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
        Bug::PreparesBeforeApplied,
        Bug::PreparesRetries,
        Bug::RejectsRetriesUnlogged,
        Bug::AnswersUnconfirmed,
        Bug::SnapshotsBetweenFragments,
        Bug::KeepsFragmentsOfOldTerms,
        Bug::SwitchesUnverified,
        Bug::ConfirmsCopyEarly,
        Bug::HashesAtAnyIndex,
        Bug::AppliesPastRepair,
        Bug::ReplacesStateWithoutBackup,
        Bug::KeepsUnrepairedState,
        Bug::TakesResetsForDeaths,
        Bug::ForcesVotesAfterRefusal,
        Bug::WaitsAfterReset,
        Bug::StoresCommandsAfterSealing,
        Bug::LogsWhileClusterStops,
    ];
}

#[cfg(feature = "known-bugs")]
thread_local! {
    static PUT_BACK: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Injects one bug, or none, into all cores on this thread.
#[cfg(feature = "known-bugs")]
pub fn put_back(bug: Option<Bug>) {
    PUT_BACK.set(bug);
}

/// Whether this bug is injected.
#[cfg(feature = "known-bugs")]
pub(crate) fn on(bug: Bug) -> bool {
    PUT_BACK.get() == Some(bug)
}

#[cfg(not(feature = "known-bugs"))]
pub(crate) const fn on(_: Bug) -> bool {
    false
}

/// Implements [`Bug::KeepsConflictingSuffix`].
pub(crate) fn keep_conflicting_suffix(log: &LogCache, entries: &mut Vec<Entry>) {
    if let (Some(first), Some(last)) = (entries.first().map(|e| e.index), entries.last().map(|e| e.index))
        && first <= log.last()
    {
        log.for_each(last.saturating_add(1), u64::MAX, |entry| {
            entries.push(entry.clone());
            true
        });
    }
}
