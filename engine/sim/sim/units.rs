//! Units of simulated time, which counts microseconds, and the identifier of a process.

pub const MILLI: u64 = 1000;
pub const SECOND: u64 = 1_000_000;
/// The base of the wall clock: the beginning of 2020.
pub const EPOCH: u64 = 1_577_836_800_000_000;

/// The place of an event: a node in one of its lives. In another life the event does not happen.
pub type Place = (u64, u64);
