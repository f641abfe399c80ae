//! The writer and reader traits that every log engine implements.

use crate::entry::Entry;
use crate::error::Error;
use crate::log_state::LogWrite;

/// The writing half of a log. Only the writer thread owns it.
pub trait LogWriter: Send {
    /// Makes all writes durable in one transaction with one sync.
    ///
    /// After an error, every later write fails with the same error (S10, stop after a failed write). The one
    /// exception is `DiskFull` with `committed` set to `No`, which is detected before anything is written. In that
    /// case the batch can be retried, and writes without entries, such as compactions, still succeed.
    fn write(&mut self, writes: &[LogWrite]) -> Result<(), Error>;
}

/// The reading half of a log. Only the reader thread owns it. It sees everything that has been
/// written.
pub trait LogReader: Send {
    /// Returns the entries `low..high` in order. Stops after the entry that takes the total data size above
    /// `max_bytes`, so the limit never makes the result empty. If the log does not contain the entries, or no
    /// longer does, returns `Ok` with fewer entries or none.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, Error>;
}
