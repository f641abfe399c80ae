//! What a member regularly tells the others about itself.

use crate::types::erasure::ErasureReport;
use crate::types::releases::ReleaseReport;

/// The input for a graceful stop (S41), for the choice of leader (S42) and for the cheaper catch-up (S43).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MemberReport {
    /// The sender's start number.
    #[prost(uint64, tag = "1")]
    pub start: u64,
    /// Rises with each report of that start, so that a delayed one cannot replace a newer one.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub applied_index: u64,
    /// The mean time that its recent commands took to apply. 0 if unknown, or during a pause (S39, admission).
    #[prost(uint64, tag = "30")]
    pub command_ns: u64,
    /// The part of that time in which the commands ran, and did not wait for the application.
    #[prost(uint64, tag = "32")]
    pub run_ns: u64,
    #[prost(int64, tag = "4")]
    pub priority: i64,
    /// Whether the sender could serve requests as the leader, once it has applied the log.
    #[prost(bool, tag = "5")]
    pub can_serve: bool,
    /// Whether it was asked to step down, and has not led since.
    #[prost(bool, tag = "6")]
    pub has_stepped_down: bool,
    /// Whether a caller on the sender or an archiver needs entries that a snapshot would skip.
    #[prost(bool, tag = "7")]
    pub needs_entries: bool,
    #[prost(bool, tag = "8")]
    pub is_stopping: bool,
    /// Whether it closes once its commands are committed, with or without a graceful stop (S39, admission).
    #[prost(bool, tag = "31")]
    pub is_closing: bool,
    /// From a leader: the start number of the receiver if that is stopping and no longer needed, and otherwise 0.
    #[prost(uint64, tag = "9")]
    pub released_start: u64,
    /// The highest index that any archiver is known to have read, or 0.
    #[prost(uint64, tag = "10")]
    pub archive_position: u64,
    /// The first command that the sender's sealed log has dropped, or 0.
    #[prost(uint64, tag = "11")]
    pub dropped_index: u64,
    /// The term of the leader that sent that command.
    #[prost(uint64, tag = "12")]
    pub dropped_in_term: u64,
    /// Unknown in the first seconds of a start.
    #[prost(message, optional, tag = "20")]
    pub delay: Option<Delay>,
    /// The longest recent delay that its application has caused. It is known before `delay` is.
    #[prost(uint64, tag = "23")]
    pub application_peak_ms: u64,
    /// The name of the call that makes its application count as hung, or empty. The other members log it, because the
    /// sender's log passes through that application.
    #[prost(string, tag = "24")]
    pub stuck_call: String,
    #[prost(message, optional, tag = "21")]
    pub traffic: Option<TrafficReport>,
    #[prost(message, optional, tag = "22")]
    pub backoff: Option<BackoffLevels>,
    /// Absent if the application's release has no id (S48, canary), unless the sender is outvoted.
    #[prost(message, optional, boxed, tag = "40")]
    pub release: Option<Box<ReleaseReport>>,
    #[prost(message, optional, boxed, tag = "50")]
    pub doubts: Option<Box<DoubtReport>>,
    /// Only the leader gets it.
    #[prost(message, optional, boxed, tag = "51")]
    pub departures: Option<Box<DepartureReport>>,
    /// Absent if the sender's release cannot erase (S58, erasure).
    #[prost(message, optional, boxed, tag = "52")]
    pub erasure: Option<Box<ErasureReport>>,
}

impl MemberReport {
    /// Whether the sender is about to close.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_closing || self.is_stopping
    }
}

/// The forwarded proposals whose callers have gone, by their sequence numbers (S39, admission). Each is listed
/// until the leader has answered it. The numbers are ascending.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DepartureReport {
    #[prost(fixed64, repeated, tag = "1")]
    pub cancelled: Vec<u64>,
    /// Those whose client's connection has ended.
    #[prost(fixed64, repeated, tag = "2")]
    pub disconnected: Vec<u64>,
}

/// Stands for a sum that the sender does not know.
pub const UNKNOWN_SUM: u64 = u64::MAX;

/// The sender's doubtful rejections, and its outcomes of the receiver's (S17, divergence). The indexes are ascending.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DoubtReport {
    /// Equal on members whose state machines run the same code.
    #[prost(fixed64, tag = "1")]
    pub code_id: u64,
    /// The commands that the sender has rejected, and whose outcomes it wants to know.
    #[prost(fixed64, repeated, tag = "2")]
    pub questions: Vec<u64>,
    /// This and the next fields answer the receiver's questions. They omit the commands that the sender has yet to apply.
    #[prost(fixed64, repeated, tag = "3")]
    pub rejected: Vec<u64>,
    #[prost(fixed64, repeated, tag = "4")]
    pub applied: Vec<u64>,
    /// The running sum of outcomes before each command in `applied`, or [`UNKNOWN_SUM`].
    #[prost(fixed64, repeated, tag = "5")]
    pub sums_before: Vec<u64>,
    /// The commands that the sender cannot apply, or whose outcomes it does not know.
    #[prost(fixed64, repeated, tag = "6")]
    pub abstains: Vec<u64>,
}

/// How long a member's work has waited in the last seconds.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Delay {
    /// Without the delays during its snapshots.
    #[prost(uint64, tag = "1")]
    pub median_ms: u64,
    #[prost(uint64, tag = "2")]
    pub upper_quartile_ms: u64,
    #[prost(enumeration = "DelayCause", tag = "3")]
    pub cause: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum DelayCause {
    Process = 0,
    Disk = 1,
    Application = 2,
}

impl DelayCause {
    pub fn name(self) -> &'static str {
        match self {
            DelayCause::Process => "process",
            DelayCause::Disk => "disk",
            DelayCause::Application => "application",
        }
    }
}

/// What passes between a member and the others.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TrafficReport {
    /// The members that it is connected to, and has recently heard from.
    #[prost(fixed64, repeated, tag = "1")]
    pub reaches: Vec<u64>,
    /// Counts the ticks at which it was receiving, storing or applying entries.
    #[prost(uint64, tag = "2")]
    pub busy_ticks: u64,
    /// The number of a forward that it has sent on its current stream to the leader, or 0.
    #[prost(uint64, tag = "3")]
    pub sent_forward: u64,
}

/// How often leadership has recently moved for speed and for priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct BackoffLevels {
    /// Rises with each change. The highest one counts.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    #[prost(uint32, tag = "2")]
    pub speed: u32,
    #[prost(uint32, tag = "3")]
    pub priority: u32,
    #[prost(enumeration = "BackoffCause", tag = "4")]
    pub last_cause: i32,
    /// The delay of the leader that last handed over for speed.
    #[prost(uint64, tag = "5")]
    pub last_delay_ms: u64,
}

/// The reason for the handover that last raised the backoff. A later one is less likely to follow the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum BackoffCause {
    Priority = 0,
    SlowWork = 1,
    SlowProcess = 2,
    SlowDisk = 3,
}
