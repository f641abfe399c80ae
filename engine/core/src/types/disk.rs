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
