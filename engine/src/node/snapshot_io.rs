//! Access to a node's snapshot files. The state machine's thread writes and reads them, the transport sends them,
//! and new ones are received from the leader.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::inbox::closed;
use crate::NodeId;
use crate::cluster::ClusterState;
use crate::core::SnapshotFile;
use crate::error::{Error, ErrorCode, Result};
use crate::log::SnapshotMeta;
use crate::snapshots::{Destination, IncomingSnapshot, SnapshotBytes, SnapshotDir, SnapshotReader, SnapshotWriter};
use crate::sys::locks::lock;
use crate::sys::space::disk_space;
use crate::sys::threads;
use crate::transport::{IntakeFile, SnapshotIntake, SnapshotSource};
use crate::wire::SnapshotHeader;

/// Throttles background verification: how long it runs before each pause, and how long it pauses.
const CHECK_WORKS: Duration = Duration::from_millis(5);
const CHECK_RESTS: Duration = Duration::from_millis(15);

/// The state of a snapshot that is being written.
enum SnapshotWrite {
    Announced {
        index: u64,
        term: u64,
        cluster: Box<ClusterState>,
        to: Destination,
    },
    Writing(Box<SnapshotWriter>),
    Failed(String),
    /// The state machine has written all of its state.
    Whole(Box<SnapshotWrite>),
}

impl SnapshotWrite {
    /// Takes the current state. The caller must store the next one.
    fn take(&mut self) -> SnapshotWrite {
        std::mem::replace(self, SnapshotWrite::Failed("writing it failed".into()))
    }
}

/// A snapshot that the state machine is restoring.
struct SnapshotRestore {
    meta: Arc<SnapshotMeta>,
    /// Opened by the first read.
    reader: Option<Box<SnapshotReader>>,
}

/// The open requests of one kind. Each has its own lock, which is the only one held during its I/O. The driver
/// therefore never waits for another thread's disk access, and threads serving the same request are serialized.
type Open<T> = HashMap<u64, Arc<Mutex<T>>>;

#[derive(Default)]
struct Requests {
    making: Open<SnapshotWrite>,
    reading: Open<SnapshotRestore>,
    /// Set when the node has ended: its directory may soon belong to another node.
    closed: bool,
}

/// All snapshot files of one node. Clones share one state.
#[derive(Clone)]
pub(crate) struct SnapshotFiles {
    dir: SnapshotDir,
    requests: Arc<Mutex<Requests>>,
}

/// The size and checksum of a completed file, or the reason why there is none.
type Completed = Result<SnapshotFile, String>;

/// Reports exactly once whether a snapshot was completed. If it is dropped without a report,
/// because no thread could be started or the thread panicked, it reports a failure. Otherwise the
/// core would wait for this snapshot for ever and take no other.
struct Outcome<F: FnOnce(Completed)>(Option<F>);

impl<F: FnOnce(Completed)> Outcome<F> {
    fn tell(mut self, completed: Completed) {
        if let Some(done) = self.0.take() {
            done(completed);
        }
    }
}

impl<F: FnOnce(Completed)> Drop for Outcome<F> {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err("the thread that completes the file could not be started, or failed".into()));
        }
    }
}

fn not_asked(id: u64) -> Error {
    Error::not_done(
        ErrorCode::InvalidArgument,
        format!("request {id} is not pending: it was already answered, or never made"),
    )
}

impl SnapshotFiles {
    pub fn new(dir: SnapshotDir) -> Self {
        SnapshotFiles { dir, requests: Arc::default() }
    }

    /// Closes all snapshot files when the node stops, and removes unfinished ones. Later calls do not touch the
    /// directory; a call already blocked on the disk is the last to do so. Returns a receiver that resolves once
    /// the files are removed, or `None` if no request was open.
    pub fn close(&self) -> Option<oneshot::Receiver<()>> {
        let mut requests = lock(&self.requests);
        requests.closed = true;
        let open = (std::mem::take(&mut requests.making), std::mem::take(&mut requests.reading));
        drop(requests);
        if open.0.is_empty() && open.1.is_empty() {
            return None;
        }
        let (tell, removed) = oneshot::channel::<()>();
        // Use a separate thread, because the disk may hang. If it cannot be started, the files are removed here.
        let _ = threads::spawn("raftify-snapshot", move || drop((open, tell)));
        Some(removed)
    }

    fn open<T>(&self, id: u64, of: impl FnOnce(&Requests) -> &Open<T>) -> Result<Arc<Mutex<T>>> {
        let requests = lock(&self.requests);
        if requests.closed {
            return Err(closed());
        }
        of(&requests).get(&id).cloned().ok_or_else(|| not_asked(id))
    }

    /// Records the header of a snapshot file, before the state machine is asked for its state.
    pub fn announce(&self, id: u64, index: u64, term: u64, cluster: ClusterState, to: Destination) {
        let making = SnapshotWrite::Announced { index, term, cluster: Box::new(cluster), to };
        lock(&self.requests).making.insert(id, Arc::new(Mutex::new(making)));
    }

    /// Writes the next chunk of state. If `machine_waits` is set, the state machine is blocked until this returns,
    /// so the chunk is written to the page cache.
    pub fn write_chunk(&self, id: u64, data: &[u8], machine_waits: bool) -> Result<()> {
        let open = self.open(id, |requests| &requests.making)?;
        let mut making = lock(&open);
        let (next, result) = self.advance(id, making.take(), |writer| {
            if machine_waits {
                writer.through_cache();
            }
            writer.write(data)
        });
        *making = next;
        result
    }

    fn advance(
        &self,
        id: u64,
        making: SnapshotWrite,
        step: impl FnOnce(&mut SnapshotWriter) -> Result<()>,
    ) -> (SnapshotWrite, Result<()>) {
        let writer = match making {
            SnapshotWrite::Announced { index, term, cluster, to } => {
                SnapshotWriter::begin(self.dir.clone(), index, term, &cluster, to).map(Box::new)
            }
            SnapshotWrite::Writing(writer) => Ok(writer),
            SnapshotWrite::Whole(_) => return (making, Err(not_asked(id))),
            SnapshotWrite::Failed(reason) => {
                let error = Error::not_done(ErrorCode::SnapshotFailed, reason.clone());
                return (SnapshotWrite::Failed(reason), Err(error));
            }
        };
        let result = writer.and_then(|mut writer| step(&mut writer).map(|()| writer));
        match result {
            Ok(writer) => (SnapshotWrite::Writing(writer), Ok(())),
            Err(error) => (SnapshotWrite::Failed(error.message.clone()), Err(error)),
        }
    }

    /// Stops accepting chunks for snapshot request `id`, whether or not the state is complete.
    pub fn whole(&self, id: u64) -> Result<()> {
        let open = self.open(id, |requests| &requests.making)?;
        let mut making = lock(&open);
        if matches!(*making, SnapshotWrite::Whole(_)) {
            return Err(not_asked(id));
        }
        let given = making.take();
        *making = SnapshotWrite::Whole(Box::new(given));
        Ok(())
    }

    /// Appends the client session table and finalizes the file. Runs on a separate thread, because the sync may be
    /// slow. `done` is always called with the result.
    pub fn complete(&self, id: u64, sessions: Result<Vec<u8>, String>, done: impl FnOnce(Completed) + Send + 'static) {
        let making = lock(&self.requests).making.remove(&id);
        let files = self.clone();
        let complete = move || -> Completed {
            let sessions = sessions?;
            let making = making.map(|open| lock(&open).take());
            let Some(SnapshotWrite::Whole(making)) = making else { return Err("nothing was written".into()) };
            let (making, started) = files.advance(id, *making, |_| Ok(()));
            started.map_err(|e| e.message)?;
            let SnapshotWrite::Writing(writer) = making else { return Err("nothing was written".into()) };
            let meta = writer.finish(&sessions).map_err(|e| e.message)?;
            Ok(SnapshotFile { size: meta.size, sessions: meta.sessions, crc: meta.crc })
        };
        let outcome = Outcome(Some(done));
        // If the thread cannot be started, the closure is dropped, which reports a failure and
        // removes the unfinished file.
        let _ = threads::spawn("raftify-snapshot", move || outcome.tell(complete()));
    }

    /// Returns the table of client sessions of a complete snapshot.
    pub fn sessions(&self, meta: &SnapshotMeta) -> Result<Vec<u8>> {
        self.dir.sessions(meta)
    }

    /// Opens restore request `id` for this snapshot, before the state machine is asked to restore
    /// it. The state machine may still be reading an earlier snapshot, which stays open until it
    /// has answered that request.
    pub fn name_restore(&self, id: u64, meta: Arc<SnapshotMeta>) -> PathBuf {
        let path = self.dir.path(&meta);
        lock(&self.requests).reading.insert(id, Arc::new(Mutex::new(SnapshotRestore { meta, reader: None })));
        path
    }

    pub fn read(&self, id: u64, offset: u64, out: &mut [u8]) -> Result<usize> {
        let open = self.open(id, |requests| &requests.reading)?;
        let SnapshotRestore { meta, reader } = &mut *lock(&open);
        let reader = match reader {
            Some(reader) => reader,
            none => none.insert(Box::new(self.dir.open_reader(meta)?)),
        };
        reader.read_state_at(offset, out)
    }

    pub fn restored(&self, id: u64) {
        lock(&self.requests).reading.remove(&id);
    }

    pub fn path(&self, meta: &SnapshotMeta) -> PathBuf {
        self.dir.path(meta)
    }

    pub fn open_reader(&self, meta: &SnapshotMeta) -> Result<SnapshotReader> {
        self.dir.open_reader(meta)
    }

    pub fn prune(&self, keep: &SnapshotMeta, first_index: u64) -> Result<()> {
        let removed = self.dir.prune(keep, first_index)?;
        // If the disk is nearly full, the space is freed immediately, because restoring the kept snapshot may need it.
        let free = self.dir.path(keep).parent().and_then(disk_space).map_or(u64::MAX, |(free, _)| free);
        if free / 2 > keep.size {
            removed.give_back_aside();
        }
        Ok(())
    }

    pub fn remove_before(&self, index: u64) -> Result<()> {
        self.dir.remove_before(index)?.give_back_aside();
        Ok(())
    }

    /// Verifies a snapshot on a separate thread, and calls `damaged` if it is corrupt. The thread sleeps most of
    /// the time, to leave disk bandwidth for the log.
    pub fn check(&self, meta: SnapshotMeta, damaged: impl FnOnce(Error) + Send + 'static) {
        let files = self.clone();
        let check = move || {
            let mut worked = Instant::now();
            let checked = files.dir.open_reader(&meta).and_then(|mut reader| {
                reader.verify_while(|| {
                    if worked.elapsed() > CHECK_WORKS {
                        std::thread::sleep(CHECK_RESTS);
                        worked = Instant::now();
                    }
                    !lock(&files.requests).closed
                })
            });
            if let Err(error) = checked {
                damaged(error);
            }
        };
        // If the thread cannot be started, the file is still verified whenever it is read.
        let _ = threads::spawn("raftify-snapshot", check);
    }

    /// Returns a source from which the transport reads the snapshot. Calls `damaged` if the file proves corrupt.
    pub fn source(
        &self,
        meta: &SnapshotMeta,
        damaged: impl Fn(Error) + Send + Sync + 'static,
    ) -> Result<Arc<dyn SnapshotSource>> {
        if !meta.has_file {
            return Ok(Arc::new(EmptySource));
        }
        let reader = Mutex::new(self.dir.open_reader(meta)?);
        Ok(Arc::new(Source { reader, damaged: Box::new(damaged) }))
    }

    pub fn intake(&self) -> Arc<dyn SnapshotIntake> {
        Arc::new(Intake(self.dir.clone()))
    }
}

struct Source {
    reader: Mutex<SnapshotReader>,
    damaged: Box<dyn Fn(Error) + Send + Sync>,
}

impl SnapshotSource for Source {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> std::io::Result<usize> {
        lock(&self.reader).read_at(offset, buf).map_err(|error| {
            if error.code == ErrorCode::CorruptData {
                (self.damaged)(error.clone());
            }
            std::io::Error::other(error)
        })
    }
}

/// The content of a snapshot that has a cluster record but no state, and therefore no file.
struct EmptySource;

impl SnapshotSource for EmptySource {
    fn read_at(&self, _offset: u64, _buf: &mut [u8]) -> std::io::Result<usize> {
        Ok(0)
    }
}

struct Intake(SnapshotDir);

impl SnapshotIntake for Intake {
    fn begin(&self, _from: NodeId, header: &SnapshotHeader) -> Result<(Box<dyn IntakeFile>, u64)> {
        let file = self.0.receive(header)?;
        let offset = file.offset();
        Ok((Box::new(ReceivedFile(file)), offset))
    }

    fn own(&self, path: &Path) -> Result<Option<Arc<dyn SnapshotSource>>> {
        Ok(self.0.bytes_of(path)?.map(|file| Arc::new(file) as Arc<dyn SnapshotSource>))
    }
}

impl SnapshotSource for SnapshotBytes {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> std::io::Result<usize> {
        SnapshotBytes::read_at(self, offset, buf)
    }
}

struct ReceivedFile(IncomingSnapshot);

impl IntakeFile for ReceivedFile {
    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.0.write_at(offset, data)
    }

    fn finish(self: Box<Self>) -> Result<()> {
        self.0.finish().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;
    use crate::sys::faults::{Fault, fail_next};

    #[test]
    fn a_snapshot_that_no_thread_completes_has_failed() {
        let root = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::new(SnapshotDir::open(root.path()).unwrap());
        for (id, fails) in [(1, false), (2, true), (3, false)] {
            files.announce(id, 5, 2, ClusterState::default(), Destination::Stored);
            files.write_chunk(id, b"state", false).unwrap();
            if fails {
                fail_next(Fault::Thread);
            }
            let (tell, told) = mpsc::channel();
            files.whole(id).unwrap();
            files.complete(id, Ok(Vec::new()), move |result| tell.send(result).unwrap());
            let result = told.recv_timeout(Duration::from_secs(60)).expect("it is always told");
            assert_eq!(result.is_err(), fails, "{result:?}");
        }
        assert_eq!(std::fs::read_dir(root.path().join("snapshots")).unwrap().count(), 1, "the failed one left nothing");
    }

    #[test]
    fn damage_is_told_by_the_check_and_when_the_file_is_sent() {
        let root = tempfile::tempdir().unwrap();
        let dir = SnapshotDir::open(root.path()).unwrap();
        let mut writer = dir.create(5, 2, &ClusterState::default()).unwrap();
        writer.write(&vec![5; 1 << 20]).unwrap();
        let meta = writer.finish(b"").unwrap();
        let files = SnapshotFiles::new(dir);
        let (tell, told) = mpsc::channel();
        let damaged = |from: &'static str| {
            let tell = tell.clone();
            move |error: Error| tell.send((from, error.code)).unwrap()
        };
        let mut bytes = std::fs::read(files.path(&meta)).unwrap();
        let damage = bytes.len() * 5 / 8;
        bytes[damage] ^= 1;
        std::fs::write(files.path(&meta), bytes).unwrap();
        files.check(meta.clone(), damaged("check"));
        assert_eq!(told.recv_timeout(Duration::from_secs(60)), Ok(("check", ErrorCode::CorruptData)));
        let source = files.source(&meta, damaged("source")).unwrap();
        assert!(source.read_at(0, &mut [0; 10]).is_ok() && told.try_recv().is_err());
        assert!(source.read_at(damage as u64, &mut [0; 10]).is_err());
        assert_eq!(told.try_recv(), Ok(("source", ErrorCode::CorruptData)));
    }

    #[test]
    fn a_machine_that_says_the_end_while_a_piece_is_written_waits_for_it() {
        let root = tempfile::tempdir().unwrap();
        let files = SnapshotFiles::new(SnapshotDir::open(root.path()).unwrap());
        let piece = vec![7; 1 << 20];
        for id in 1..=20 {
            files.announce(id, 5, 2, ClusterState::default(), Destination::Stored);
            files.write_chunk(id, &piece, false).unwrap();
            let (wrote, written) = mpsc::channel();
            std::thread::scope(|scope| {
                // If the test fails the receiver is dropped, which ends the writing too.
                let written = written;
                let (files, piece) = (&files, &piece);
                scope
                    .spawn(move || while files.write_chunk(id, piece, false).is_ok_and(|()| wrote.send(()).is_ok()) {});
                written.recv().unwrap();
                assert_eq!(files.whole(id), Ok(()));
                assert_eq!(files.whole(id).unwrap_err().code, ErrorCode::InvalidArgument, "it was said");
            });
            let (tell, told) = mpsc::channel();
            files.complete(id, Ok(Vec::new()), move |result| tell.send(result).unwrap());
            let made = told.recv_timeout(Duration::from_secs(60)).unwrap().unwrap();
            assert_eq!(made.size % piece.len() as u64, 0, "no half of a piece");
        }
    }

    #[test]
    fn how_a_snapshot_ended_is_told_once_also_by_a_thread_that_panics() {
        let file = SnapshotFile { size: 3, sessions: 0, crc: 4 };
        for (panics, told) in [(false, [Ok(file)]), (true, [Err(())])] {
            let (tell, heard) = mpsc::channel();
            let outcome = Outcome(Some(move |completed: Completed| tell.send(completed.map_err(drop)).unwrap()));
            let thread = std::thread::spawn(move || outcome.tell(if panics { panic!("a disk") } else { Ok(file) }));
            assert_eq!(thread.join().is_err(), panics);
            assert!(heard.iter().eq(told), "{panics}");
        }
    }
}
