//! Extracts a snapshot's state, and the commands that take effect after it, from a node's directory.
//!
//! It takes no lock, so the node may be running. Such a node truncates the snapshots that it
//! removes, which is why the state is copied instead of being kept open.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::path::Path;

use serde_json::{Value as Json, json};

use super::check::for_each_piece;
use crate::cluster::ClusterState;
use crate::core::{FOUNDING_INDEX, FOUNDING_TERM, Replay};
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::without_remedy;
use crate::log::{Small, SnapshotMeta, View, find, open_view};
use crate::machine::ApplyEntry;
use crate::snapshots::{SnapshotDir, SnapshotReader};

/// The number of attempts to read a directory while its node is compacting the log.
const MAX_ATTEMPTS: usize = 5;
const ENTRIES_PER_READ: u64 = 64;

/// Where a replay begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayFrom {
    /// As early as the log allows.
    Earliest,
    /// Where the node itself would begin.
    NewestSnapshot,
}

/// Replaces the contents of `state` and `commands`, and describes them as JSON. The C header
/// documents the formats, at `raftify_extract_replay`.
pub fn extract_replay(directory: &Path, from: ReplayFrom, state: &File, commands: &File) -> Result<Json> {
    let log_dir = find(directory)?;
    let node = log_dir.parent().unwrap_or(directory);
    let extraction = Extraction { node, snapshots: SnapshotDir::beside(node), state, commands };
    for _ in 0..MAX_ATTEMPTS {
        if let Some(report) = extraction.attempt(&log_dir, from).map_err(without_remedy)? {
            return Ok(report);
        }
    }

    let what = format!(
        "{}: the running node compacts its log faster than it can be read; stop the node, or use a \
         file system snapshot of the directory",
        directory.display()
    );
    Err(Error::not_done(ErrorCode::InvalidArgument, what))
}

fn with_advice_for_copy(error: Error) -> Error {
    let mut error = without_remedy(error);
    if error.code == ErrorCode::CorruptData {
        error.message.push_str("; if this is a copy of a running node's directory, use the original instead");
    }
    error
}

struct Extraction<'a> {
    node: &'a Path,
    snapshots: SnapshotDir,
    state: &'a File,
    commands: &'a File,
}

impl Extraction<'_> {
    /// Returns `None` if the node removed something before it could be read.
    fn attempt(&self, log_dir: &Path, from: ReplayFrom) -> Result<Option<Json>> {
        for mut file in [self.state, self.commands] {
            file.set_len(0).and_then(|()| file.rewind()).map_err(|e| self.not_written(&e))?;
        }

        let mut log = open_view(log_dir).map_err(with_advice_for_copy)?;
        let small = log.small().map_err(with_advice_for_copy)?;
        let base = self.base(&small, from)?;
        match self.copy(&base, &mut *log, small.last) {
            Err(_) if self.was_pruned(&base, log_dir)? => Ok(None),
            result => result,
        }
    }

    /// Chooses the snapshot to start from. It has no file if the whole log is replayed.
    fn base(&self, small: &Small, from: ReplayFrom) -> Result<SnapshotMeta> {
        let beginning = SnapshotMeta::without_file(FOUNDING_INDEX, FOUNDING_TERM, ClusterState::default());
        let Some(newest) = &small.snapshot else { return Ok(beginning) };
        if from == ReplayFrom::NewestSnapshot || !newest.has_file {
            return Ok(newest.clone());
        }

        // Among equal indexes the first wins, because an imported state precedes the whole log.
        let stored = self.snapshots.list()?;
        let candidates = [newest].into_iter().chain(&stored).chain([&beginning]);
        let continued = candidates.filter(|meta| meta.index.saturating_add(1) >= small.first);
        Ok(continued.min_by_key(|meta| meta.index).unwrap_or(newest).clone())
    }

    /// Whether the snapshot's file is gone, and the log no longer depends on it.
    fn was_pruned(&self, base: &SnapshotMeta, log_dir: &Path) -> Result<bool> {
        if !base.has_file || self.snapshots.path(base).exists() {
            return Ok(false);
        }
        Ok(open_view(log_dir)?.small()?.snapshot.as_ref() != Some(base))
    }

    fn copy(&self, base: &SnapshotMeta, log: &mut dyn View, last: u64) -> Result<Option<Json>> {
        let mut reader = base.has_file.then(|| self.snapshots.open_reader(base)).transpose()?;
        let sessions = reader.as_mut().map(SnapshotReader::sessions).transpose()?;
        let damaged = |why| Error::storage(ErrorCode::CorruptData, &self.snapshots.path(base), why);
        let mut replay = Replay::after(base, &sessions.unwrap_or_default()).map_err(damaged)?;

        let Some(count) = self.copy_commands(&mut replay, log, base.index, last)? else { return Ok(None) };
        if let Some(reader) = &mut reader {
            let mut file = self.state;
            for_each_piece(reader, |piece| file.write_all(piece).map_err(|e| self.not_written(&e)))?;
        }
        Ok(Some(report(base, &replay, count)))
    }

    /// Returns the number of commands, or `None` if the log has lost some of the entries.
    fn copy_commands(&self, replay: &mut Replay, log: &mut dyn View, after: u64, last: u64) -> Result<Option<u64>> {
        let mut file = BufWriter::new(self.commands);
        let mut count = 0u64;
        let mut next = after.saturating_add(1);
        let end = last.saturating_add(1);
        while next < end {
            let entries = log.entries(next, end.min(next.saturating_add(ENTRIES_PER_READ)))?;
            if entries.first().is_none_or(|entry| entry.index != next) {
                return Ok(None);
            }
            next = next.saturating_add(entries.len() as u64);

            for batch in replay.advance(entries)? {
                for (entry, command) in batch.commands() {
                    write_command(&mut file, entry, command).map_err(|e| self.not_written(&e))?;
                    count = count.saturating_add(1);
                }
            }
        }
        file.flush().map_err(|e| self.not_written(&e))?;
        Ok(Some(count))
    }

    fn not_written(&self, error: &io::Error) -> Error {
        Error::io(self.node, "copy its state and commands to temporary files", error)
    }
}

fn write_command(file: &mut impl Write, entry: &ApplyEntry, command: &[u8]) -> io::Result<()> {
    for number in [entry.index, entry.term, entry.time_us, command.len() as u64] {
        file.write_all(&number.to_le_bytes())?;
    }
    file.write_all(command)
}

fn report(base: &SnapshotMeta, replay: &Replay, count: u64) -> Json {
    let activations = replay.activations().iter().map(|version| {
        let hash = format!("{:016x}", version.hash);
        json!({"index": version.since, "number": version.number, "hash": hash})
    });
    let formats = replay.formats().iter().map(|format| json!({"index": format.since, "number": format.number}));
    json!({
        "snapshot_index": if base.has_file { base.index } else { 0 },
        "commands": count,
        "version": base.cluster.machine_version().number,
        "activations": activations.collect::<Vec<_>>(),
        "formats": formats.collect::<Vec<_>>(),
    })
}
