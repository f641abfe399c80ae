//! Remembers where an archiver will continue, so that nodes do not drop that log early (S43, cheaper catch-up).
//!
//! An archiver talks to one member, and may be stopped for a whole deployment. So the members pass its position on in
//! their reports, and each stores it. It never delays regular compaction, and has no effect once that has passed it.

use crate::consensus::Consensus;
use crate::local::Local;
use crate::replication::pending_writes::PendingWrites;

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

    /// Stores the position if a restart would otherwise change [`Self::needs_log`]. That is at most once per compaction.
    pub fn store_if_due(self, local: &mut Local, consensus: &Consensus, writes: &mut PendingWrites) {
        if self.needs_log(consensus) && !Self::stored(local).needs_log(consensus) {
            local.identity.archive_position = self.0;
            writes.extra().identity = Some(local.identity.clone());
        }
    }
}
