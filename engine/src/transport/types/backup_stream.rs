//! Carries a backup from the state machine's thread to the client's connection, without a file.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::error::{Error, ErrorCode, Result};
use crate::snapshots::Stream;
use crate::transport::protocol::methods::CHUNK;

const BUFFERED_PIECES: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a backup may wait for its client while other work waits for the backup.
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Asks the driver for a backup with everything up to `index`.
#[derive(Debug)]
pub struct BackupRequest {
    pub index: u64,
    pub pipe: Pipe,
    pub control: BackupControl,
}

#[derive(Debug)]
pub struct BackupControl {
    pub flags: Arc<Flags>,
    /// Takes the index of the complete backup, or why it has failed.
    pub done: oneshot::Sender<Result<u64, String>>,
}

#[derive(Debug, Default)]
pub struct Flags {
    /// Set by the driver while other work waits for the backup.
    pub is_blocking: AtomicBool,
    was_too_slow: AtomicBool,
}

/// The writing end, which blocks while the buffer is full.
#[derive(Debug)]
pub struct Pipe {
    pieces: mpsc::Sender<Bytes>,
    flags: Arc<Flags>,
    delay: Duration,
}

/// The reading end.
pub(in crate::transport) struct BackupStream {
    pub pieces: mpsc::Receiver<Bytes>,
    flags: Arc<Flags>,
    done: oneshot::Receiver<Result<u64, String>>,
}

impl BackupStream {
    pub fn new(index: u64) -> (Self, BackupRequest) {
        let ((sender, pieces), (tell, done), flags) =
            (mpsc::channel(BUFFERED_PIECES), oneshot::channel(), Arc::default());
        let pipe = Pipe { pieces: sender, flags: Arc::clone(&flags), delay: Duration::ZERO };
        let control = BackupControl { flags: Arc::clone(&flags), done: tell };
        (BackupStream { pieces, flags, done }, BackupRequest { index, pipe, control })
    }

    /// After the last piece, returns the backup's index if it is complete.
    pub async fn finish(self) -> Result<u64> {
        let done = self.done.await.map_err(|_| Error::not_done(ErrorCode::ConnectionFailed, "the node is closing"))?;
        let too_slow =
            "the backup was read so slowly that it held up the node; use a faster connection or another member";
        done.map_err(|reason| match self.flags.was_too_slow.load(Ordering::Relaxed) {
            true => Error::not_done(ErrorCode::Overloaded, too_slow),
            false => Error::not_done(ErrorCode::SnapshotFailed, reason),
        })
    }
}

impl Stream for Pipe {}

impl io::Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = bytes.get(..CHUNK).unwrap_or(bytes);
        while self.delay < MAX_DELAY {
            let began = Instant::now();
            match self.pieces.try_reserve() {
                Ok(place) => {
                    place.send(Bytes::copy_from_slice(piece));
                    return Ok(piece.len());
                }
                Err(TrySendError::Closed(())) => return Err(io::ErrorKind::BrokenPipe.into()),
                Err(TrySendError::Full(())) => std::thread::sleep(POLL_INTERVAL),
            }
            let is_blocking = self.flags.is_blocking.load(Ordering::Relaxed);
            self.delay = if is_blocking { self.delay.saturating_add(began.elapsed()) } else { Duration::ZERO };
        }
        self.flags.was_too_slow.store(true, Ordering::Relaxed);
        Err(io::ErrorKind::TimedOut.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
