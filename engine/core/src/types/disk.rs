//! Disk space as the host measures it, as members report it, and as the status shows it (S38, disk space).

use std::sync::Arc;

/// One measurement of the file system that holds a node's directory. All sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub free: u64,
    pub size: u64,
    pub log: u64,
    /// All snapshot files, including the two kinds below.
    pub snapshots: u64,
    /// The complete snapshots other than the newest.
    pub older_snapshots: u64,
    /// The snapshots that are being written or received.
    pub unfinished_snapshots: u64,
}

/// The free space that commands which add data must leave, in bytes. The other thresholds are parts of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reserve(u64);

impl Reserve {
    /// Limits the setting `disk_reserve`, so that its default leaves a tiny disk usable.
    pub fn new(setting: u64, disk_size: u64) -> Self {
        Reserve(setting.min(disk_size / 4))
    }

    pub fn bytes(self) -> u64 {
        self.0
    }

    /// What commands that free space must leave.
    pub fn below_commands(self) -> u64 {
        self.0 / 2
    }

    /// What snapshot files must leave. It is for votes and the cluster's own entries.
    pub fn below_snapshots(self) -> u64 {
        self.0 / 16
    }

    /// The least amount of log that is worth an early snapshot.
    pub(crate) fn worth_freeing(self) -> u64 {
        (self.0 / 8).max(1)
    }

    /// Less room than this is reported as none. It absorbs the writes that are in flight meanwhile.
    pub(crate) fn margin(self) -> u64 {
        self.0 / 16
    }
}

/// What a database needs disk space for. As the disk fills up, they fail in this order.
#[derive(Clone, Copy)]
pub enum Purpose {
    /// A query leaves the reserve free. Large temporary files also leave room for the next snapshot and for writes.
    Query,
    /// A write on the leader leaves the reserve free, or half of it if the write frees space.
    Write,
    /// Applying leaves a quarter of the reserve free, so that it can finish what the log has accepted.
    Apply,
}

/// The use of a disk by a durable state machine, which asks here before it writes. All sizes are in bytes.
#[derive(Clone, Copy)]
pub struct DatabaseUsage {
    pub reserve: Reserve,
    pub database: u64,
    pub temporary: u64,
}

impl DatabaseUsage {
    /// The free space below which the database gives back what it can: the reserve and the next snapshot.
    pub fn wanted_free(self) -> u64 {
        self.reserve.0.saturating_add(self.database)
    }

    /// The free space that this kind of work must leave.
    pub fn kept_from(self, purpose: Purpose, frees_space: bool) -> u64 {
        let quarter = self.reserve.0 / 4;
        match purpose {
            Purpose::Query if self.temporary > quarter => self.wanted_free().saturating_add(quarter),
            Purpose::Write if frees_space => self.reserve.below_commands(),
            Purpose::Query | Purpose::Write => self.reserve.0,
            Purpose::Apply => quarter,
        }
    }

    /// The room for growth and for freeing, first on a disk of the database's own, and then on the disk of the log.
    pub fn rooms(self, free: u64) -> [[u64; 2]; 2] {
        let (reserve, half) = (self.reserve.0, self.reserve.below_commands());
        // Temporary files may be gone long before the next report.
        let alone = [reserve, half].map(|kept| free.saturating_add(self.temporary).saturating_sub(kept));
        // These are slightly stricter than the node's own limits, so that it gives the database's reason.
        let shared = [self.wanted_free(), half].map(|kept| free.saturating_sub(kept).saturating_sub(reserve / 8));
        [alone, shared]
    }

    /// The room for a write that does not enlarge the file, given the members' room for freeing. It leaves the reserve,
    /// and only a small write may take the space of the next snapshot.
    pub fn room_for_free_pages(self, for_freeing: u64) -> u64 {
        let beside_snapshot = for_freeing.saturating_sub(self.database);
        for_freeing.saturating_sub(self.reserve.below_commands()).min(beside_snapshot.max(self.reserve.0 / 8))
    }

    /// The size to which the write-ahead log is limited while the disk is nearly full.
    pub fn wal_limit(self, free: u64) -> Option<u64> {
        (free < self.wanted_free().saturating_add(self.reserve.below_commands())).then_some(self.reserve.0 / 4)
    }
}

/// The bytes of disk space that commands may still take.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Room {
    /// For commands that add data.
    #[prost(uint64, tag = "1")]
    pub for_growth: u64,
    /// For commands that free space.
    #[prost(uint64, tag = "2")]
    pub for_freeing: u64,
}

impl Room {
    pub const UNLIMITED: Room = Room { for_growth: u64::MAX, for_freeing: u64::MAX };

    /// The most disk space that entries of this size take. A command that adds data is in the log and in the next
    /// snapshot. A durable state machine also writes it to its journal and to its file.
    pub(crate) fn for_entries(bytes: u64, is_durable: bool) -> Room {
        let for_freeing = bytes.saturating_mul(if is_durable { 2 } else { 1 });
        Room { for_growth: for_freeing.saturating_mul(2), for_freeing }
    }

    pub(crate) fn combine(self, other: Room, with: impl Fn(u64, u64) -> u64) -> Room {
        Room {
            for_growth: with(self.for_growth, other.for_growth),
            for_freeing: with(self.for_freeing, other.for_freeing),
        }
    }

    pub(crate) fn less(self, taken: Room) -> Room {
        self.combine(taken, u64::saturating_sub)
    }
}

/// Room, with the text for errors: what limits it, and how to get more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskRoom {
    pub room: Room,
    /// The bytes by which the room is about to grow, because members are freeing space.
    pub being_freed: u64,
    pub reason: Arc<str>,
}

/// What a member regularly tells its leader. A member that sends none counts as having room.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct DiskReport {
    #[prost(message, required, tag = "1")]
    pub now: Room,
    /// The room that it expects once it has written its entries, and has freed what it is freeing.
    #[prost(message, required, tag = "2")]
    pub soon: Room,
    /// The last entry that `now` accounts for.
    #[prost(uint64, tag = "3")]
    pub last_index: u64,
    /// Whether it has no room for its next entry, so that the leader should send none.
    #[prost(bool, tag = "4")]
    pub is_blocked: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiskState {
    #[default]
    Ok,
    /// The node frees what it can.
    Low,
    /// It has room only for commands that free space.
    Short,
    /// It accepts no commands.
    Paused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DiskStatus {
    pub state: DiskState,
    /// The bytes of disk space that new data may still take on this node.
    pub room: u64,
}
