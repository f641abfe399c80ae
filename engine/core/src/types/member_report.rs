//! What a member regularly tells the others about itself. Releases up to 0.5.0 neither send nor read it.

/// The input for a graceful stop (S41), for the choice of leader (S42) and for the cheaper catch-up (S43).
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct MemberReport {
    /// The sender's start number.
    #[prost(uint64, tag = "1")]
    pub start: u64,
    /// Rises with each report of that start, so that a delayed one cannot replace a newer one.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub applied_index: u64,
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
}
