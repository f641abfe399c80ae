//! The source data for a new cluster: a backup, with or without the entries after it, or the directory of a node whose
//! cluster is lost.

use std::path::Path;

use super::Cancel;
use super::archived_log::{ArchivedLog, End, Target};
use super::check::{damage, must_be_backup, read_log, spare};
use super::incomplete::Incomplete;
use super::numbering::Numbering;
use super::token::Token;
use crate::cluster::{ClusterState, Uid};
use crate::core::{Context, EntryKind, confirmed_copy, is_too_new, noted_applied};
use crate::entry::Entry;
use crate::error::{Error, ErrorCode, Result};
use crate::log::files::without_remedy;
use crate::log::salvage::Run;
use crate::log::{DirectoryLock, Identity, SnapshotMeta, View, find, outcome_files};
use crate::snapshots::{SnapshotDir, SnapshotReader, open_backup};

/// The number of entries read per batch.
const PART: u64 = 64;

/// The entries that the new cluster replays.
enum OldLog {
    Directory(Box<dyn View>),
    /// An incomplete directory may have no entries after its snapshot.
    Incomplete(Option<Run>),
    Archive(ArchivedLog),
}

/// Why only a part of a directory is used.
pub(super) struct Shortfall {
    /// What keeps the directory from being read as a whole.
    pub problem: String,
    /// The index that its log is known to have reached.
    pub known_index: u64,
}

pub(super) struct Source {
    /// The snapshot that the new log starts after, with the index and term that it has in the new log.
    pub snapshot: SnapshotMeta,
    pub state: Option<SnapshotReader>,
    /// The latest known state of the old cluster.
    pub known: ClusterState,
    pub cluster_id: String,
    /// The incarnation of the lost cluster, whose members must stop if they come back. `None` for a backup, because
    /// its cluster may still be in use.
    pub lost: Option<Uid>,
    /// The index and term of the last entry, and the last known commit index.
    pub last: u64,
    pub last_term: u64,
    pub commit: u64,
    /// How far the state machine is known to have applied the log.
    applied: u64,
    /// The index of the command to omit from the new log.
    pub left_out: Option<u64>,
    /// The index and term at which the new cluster starts.
    pub start: Numbering,
    pub shortfall: Option<Shortfall>,
    log: Option<OldLog>,
    /// Prevents the node from starting while its directory is read.
    _lock: Option<DirectoryLock>,
}

impl Source {
    pub fn open(path: &Path, token: &Token) -> Result<Self> {
        let about = std::fs::metadata(path).map_err(|e| Error::io(path, "stat the path", &e))?;
        match about.is_dir() {
            true => Self::directory(path, token).map_err(without_remedy),
            false => Ok(Self::backup(path, token)?.renumbered()),
        }
    }

    /// Opens a backup and the file with the chunks that follow it, up to `target`.
    pub fn archive(base: &Path, log: &Path, target: Target, token: &Token, cancel: Cancel<'_>) -> Result<(Self, End)> {
        let mut backup = Self::backup(base, token)?;
        let sessions = backup.state.as_mut().map(|state| state.sessions()).transpose()?.unwrap_or_default();
        let mut log = ArchivedLog::open(log, &backup.snapshot)?;
        let end = log.find_end(&backup.snapshot, &sessions, target, cancel)?;
        if end.index == backup.last {
            return Ok((backup.renumbered(), end));
        }
        let (start, log) = (token.numbering(end.index, end.term)?, Some(OldLog::Archive(log)));
        Ok((Source { last: end.index, last_term: end.term, commit: end.index, start, log, ..backup }, end))
    }

    /// Moves a backup without entries to the new cluster's first index. Any durable state machine lags behind that
    /// index, so the backup replaces its state.
    fn renumbered(self) -> Self {
        let Numbering { index, term, .. } = self.start;
        let snapshot = SnapshotMeta { index, term, ..self.snapshot };
        Source { last: index, last_term: term, commit: index, applied: index, snapshot, ..self }
    }

    fn backup(path: &Path, token: &Token) -> Result<Self> {
        must_be_backup(path)?;
        let (meta, state) = open_backup(path)?;
        if meta.cluster.members().is_empty() {
            return Err(Error::storage(ErrorCode::CorruptData, path, "the backup lists no members"));
        }
        let (index, term) = (meta.index, meta.term);
        Ok(Source {
            known: meta.cluster.clone(),
            cluster_id: meta.cluster.cluster_id.clone(),
            lost: None,
            last: index,
            last_term: term,
            commit: index,
            applied: index,
            left_out: None,
            start: token.numbering(index, term)?,
            snapshot: meta,
            state: Some(state),
            shortfall: None,
            log: None,
            _lock: None,
        })
    }

    fn directory(path: &Path, token: &Token) -> Result<Self> {
        let log_dir = find(path)?;
        let node = log_dir.parent().unwrap_or(path);
        let lock = DirectoryLock::acquire(node)?;
        let mut source = match Self::whole_directory(node, &log_dir, token) {
            Err(problem) if problem.code == ErrorCode::CorruptData => {
                Self::incomplete_directory(node, &log_dir, token, problem)?
            }
            whole => whole?,
        };
        if source.snapshot.has_file {
            source.state = Some(SnapshotDir::beside(node).open_reader(&source.snapshot)?);
        }
        source.applied = source.applied.max(noted_applied(&outcome_files::Page::outcomes(&log_dir).read()));
        Ok(Source { _lock: Some(lock), ..source })
    }

    fn whole_directory(node: &Path, log_dir: &Path, token: &Token) -> Result<Self> {
        let (log, small, last_term) = read_log(log_dir)?;
        let known = small.cluster.cluster.clone();
        let (Some(named), Some(lost), true) =
            (&small.snapshot, small.identity.incarnation, known.incarnation().is_some())
        else {
            let what =
                "no cluster was bootstrapped in this directory, so there is nothing to recover; start a new cluster";
            return Err(Error::storage(ErrorCode::WrongDirectory, node, what));
        };
        let mut snapshot = named.clone();
        if let Some(error) = damage(node, named) {
            let error = error?;
            snapshot = spare(node, &small, named)?.ok_or(error)?;
        }
        must_not_have_diverged(node, log_dir, &small.identity, &snapshot)?;
        Ok(Source {
            last_term,
            start: token.numbering(small.last.max(known.resume_index), small.hard_state.term)?,
            known,
            cluster_id: small.identity.cluster_id,
            lost: Some(lost),
            last: small.last,
            commit: small.hard_state.commit,
            applied: named.index,
            left_out: None,
            snapshot,
            state: None,
            shortfall: None,
            log: Some(OldLog::Directory(log)),
            _lock: None,
        })
    }

    /// Uses the newest state that the directory provably holds. Fails with `problem` if there is none.
    fn incomplete_directory(node: &Path, log_dir: &Path, token: &Token, problem: Error) -> Result<Self> {
        let Some(found) = Incomplete::read(node, log_dir)? else { return Err(problem) };
        must_not_have_diverged(node, log_dir, &found.identity, &found.snapshot)?;
        Ok(Source {
            start: token.numbering(found.known_index.max(found.known.resume_index), found.known_term)?,
            known: found.known,
            cluster_id: found.identity.cluster_id,
            lost: found.identity.incarnation,
            last: found.last,
            last_term: found.last_term,
            commit: found.commit,
            applied: found.snapshot.index,
            left_out: None,
            snapshot: found.snapshot,
            state: None,
            shortfall: Some(Shortfall { problem: without_remedy(problem).message, known_index: found.known_index }),
            log: Some(OldLog::Incomplete(found.run)),
            _lock: None,
        })
    }

    /// Whether a durable state machine may be ahead of this source, so that its state must be replaced.
    pub fn replaces_state(&self) -> bool {
        self.lost.is_none() || (self.shortfall.is_some() && self.snapshot.has_file)
    }

    /// Omits the command at `index`, which no state machine was able to apply.
    pub fn leave_out(&mut self, index: u64) -> Result<()> {
        let applied = self.applied;
        if index <= applied {
            let why = format!(
                "the command at index {index} was applied, like all commands up to index {applied}; specify \
                 the command at which every node stops"
            );
            return Err(Error::config("skip", why));
        }
        let entries = self.entries(index)?;
        match entries.first().and_then(Context::of).map(|context| context.kind) {
            Some(EntryKind::Command | EntryKind::CommandInSession) => self.left_out = Some(index),
            _ => {
                let why = format!("there is no command at index {index}; the log ends at index {}", self.last);
                return Err(Error::config("skip", why));
            }
        }
        Ok(())
    }

    /// Whether the new cluster replays entries, and then jumps to its first index.
    pub fn has_log(&self) -> bool {
        self.log.is_some()
    }

    /// The index of the new log's last entry. A recovered log ends with an empty entry of the new term.
    pub fn new_last(&self) -> u64 {
        self.last.saturating_add(u64::from(self.has_log()))
    }

    /// Returns the next batch of the new log's entries, starting at `from`. Returns an empty batch at the end.
    pub fn entries(&mut self, from: u64) -> Result<Vec<Entry>> {
        let new_last = self.new_last();
        let Some(log) = self.log.as_mut().filter(|_| from <= new_last) else { return Ok(Vec::new()) };
        if from == new_last {
            return Ok(vec![Entry { index: from, term: self.start.term, ..Entry::default() }]);
        }
        let high = self.last.saturating_add(1).min(from.saturating_add(PART));
        let entries = match log {
            OldLog::Directory(log) => log.entries(from, high)?,
            OldLog::Incomplete(run) => run.as_ref().map_or(Ok(Vec::new()), |run| (run.read)(from, high))?,
            OldLog::Archive(log) => log.entries(from, self.last)?,
        };
        if entries.first().is_none_or(|entry| entry.index != from) {
            let what = format!("entry {from} of the old log cannot be read; recover from another directory");
            return Err(Error::not_done(ErrorCode::CorruptData, what).with_index(from));
        }
        if let Some(index) = entries.iter().filter_map(confirmed_copy).find(|index| *index > self.snapshot.index) {
            let what = format!(
                "this node had not received the state that the cluster copied at index {index}, and later commands depend on \
                 it; recover from another directory"
            );
            return Err(Error::not_done(ErrorCode::WrongDirectory, what).with_index(index));
        }
        entries.into_iter().map(|entry| kept(entry, self.left_out)).collect()
    }
}

/// Fails if the snapshot may hold a state that differs from that of the other members.
fn must_not_have_diverged(node: &Path, log_dir: &Path, identity: &Identity, snapshot: &SnapshotMeta) -> Result<()> {
    let diverged = outcome_files::diverged_at(log_dir).or(outcome_files::suspect(log_dir));
    if let Some(index) = diverged.filter(|index| *index <= snapshot.index) {
        let what = format!(
            "the state of this node diverged from that of the others at index {index}, and its snapshot contains that \
             state; recover from another directory"
        );
        return Err(Error::storage(ErrorCode::StateDiverged, node, what).with_index(index));
    }
    if identity.releases.is_invalid() && snapshot.index > identity.releases.since_index {
        let what = "a new release made this node's state differ from the majority's, and its snapshot may contain that \
             state; recover from another directory. If none is left, first start that release here with \
             changed_code=\"report\"";
        return Err(Error::storage(ErrorCode::StateDiverged, node, what));
    }
    Ok(())
}

/// Converts an entry for the new log. Commands, sessions, versions, library formats and quotas are kept. The
/// omitted command, and the old cluster's records about its members, are replaced by empty entries.
fn kept(entry: Entry, left_out: Option<u64>) -> Result<Entry> {
    if is_too_new(&entry) {
        let what =
            format!("the entry at index {} was written by a newer version of raftify; use that version", entry.index);
        return Err(Error::not_done(ErrorCode::FormatTooNew, what).with_index(entry.index));
    }
    let counts = Context::of(&entry).is_some_and(|context| context.kind.survives_recovery());
    Ok(match counts && left_out != Some(entry.index) {
        true => entry,
        false => Entry { index: entry.index, term: entry.term, ..Entry::default() },
    })
}
