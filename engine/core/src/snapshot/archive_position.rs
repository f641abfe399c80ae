//! Remembers where an archiver will continue, so that nodes do not drop that log early (S43, cheaper catch-up).
//!
//! An archiver talks to one member, and may be stopped for a whole deployment. So the members pass its position on in
//! their reports, and each stores it. It never delays regular compaction, and has no effect once that has passed it.

use crate::consensus::Consensus;
use crate::local::Local;
use crate::replication::pending_writes::PendingWrites;

/// How much log the stored position may lag behind.
const MAX_UNSTORED_BYTES: u64 = 1 << 20;
const MAX_UNSTORED_ENTRIES: u64 = 1000;

/// The highest index that any archiver is known to have read, or 0.
#[derive(Clone, Copy, Default)]
pub(crate) struct ArchivePosition(u64);

impl ArchivePosition {
    pub fn stored(local: &Local) -> Self {
        ArchivePosition(local.identity.archive_position)
    }

    pub fn index(self) -> u64 {
        self.0
    }

    pub fn advance_to(&mut self, index: u64) {
        self.0 = self.0.max(index);
    }

    /// Whether there is an archiver, and this node has not compacted the entry that it reads next.
    pub fn needs_log(self, consensus: &Consensus) -> bool {
        self.0 > 0 && self.0.saturating_add(1) >= consensus.log().first()
    }

    /// Stores the position before compaction can pass the stored one much earlier than the real one. After a restart,
    /// the archiver would then count as gone.
    pub fn store_if_due(self, local: &mut Local, consensus: &Consensus, writes: &mut PendingWrites) {
        let (stored, log) = (Self::stored(local), consensus.log());
        let unstored_bytes = log.bytes_after(stored.0).saturating_sub(log.bytes_after(self.0));
        let unstored_entries = self.0.saturating_sub(stored.0);
        let lags = unstored_bytes > MAX_UNSTORED_BYTES || unstored_entries > MAX_UNSTORED_ENTRIES;

        if self.needs_log(consensus) && (lags || !stored.needs_log(consensus)) {
            local.identity.archive_position = self.0;
            writes.extra().identity = Some(local.identity.clone());
        }
    }
}
