//! Reads a segment log that may be written concurrently. Takes no lock and writes nothing.
//!
//! Results are consistent because the entire chain is walked, and each frame's checksum and link are verified. If a
//! segment is recycled during the walk, the chain breaks and the walk restarts. An entry is trusted only if its
//! segment still starts with the same frame. The chain must reach the commit that was durable before the walk began
//! (S9, segment frames).

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::entry::{Entries, Entry};
use crate::error::Result;
use crate::log::files::NumberFile;
use crate::log::load::record_error;
use crate::log::record;
use crate::log::traits::{Small, View};

use super::frame::{Claim, HEADER};
use super::open::{Found, read};
use super::reader::Block;

/// How many times to walk the chain before reporting corruption.
const TRIES: usize = 100;
/// A log that has had no commit for this long is not walked again, because each walk reads all of it.
const QUIET_TIME: Duration = Duration::from_secs(2);

pub(crate) struct SegmentView {
    log_dir: PathBuf,
    found: Found,
}

impl SegmentView {
    pub(crate) fn open(log_dir: &Path) -> Result<Self> {
        let (began, durable) = (Instant::now(), NumberFile::newest(log_dir));
        let mut found = look(log_dir);
        for attempt in 1..TRIES {
            let is_unchanged = attempt > 2 && began.elapsed() > QUIET_TIME && NumberFile::newest(log_dir) == durable;
            if found.is_ok() || is_unchanged {
                break;
            }
            found = look(log_dir);
        }
        Ok(SegmentView { log_dir: log_dir.to_path_buf(), found: found? })
    }

    /// Reads entries from their known locations. Returns `None` if their segment has since been recycled.
    fn try_entries(&self, low: u64, high: u64) -> Result<Option<Vec<Entry>>> {
        let mut entries = Entries::default();
        let mut block = Block::new(u64::MAX);
        for (location, index) in self.found.locations.from(low).zip(low..high) {
            let links = &self.found.chain.links;
            let Some(link) = links.iter().find(|link| link.first.generation == location.segment) else { break };
            let value = block.value(&link.file, location, index);
            let gathered = value.and_then(|value| {
                let gathered = record::gather_entry(index, value, &mut entries);
                gathered.map_err(|fault| record_error(link.file.path(), Some(index), fault))
            });
            let mut head = [0; HEADER];
            link.file.read(&mut head, 0)?;
            let claim = Claim::of(&head);
            if claim.is_none_or(|c| (c.generation, c.number) != (link.first.generation, link.first.number)) {
                return Ok(None);
            }
            gathered?;
        }
        Ok(Some(entries.whole()))
    }
}

/// Reads the log and checks that it is not truncated (S9, segment frames). This is the same check as at open,
/// except that it tolerates concurrent writes.
fn look(log_dir: &Path) -> Result<Found> {
    // Read the commit numbers before the walk. They only increase, and the writer records a commit only once it is
    // fully readable.
    let marker = NumberFile::read(&NumberFile::clean(log_dir));
    let durable = NumberFile::read(&NumberFile::durable(log_dir)).max(marker);
    let found = read(log_dir, false, false)?;
    found.must_reach(log_dir, durable)?;
    if marker == Some(found.number()) {
        return Ok(found);
    }
    let Some((later, error)) = found.successor(log_dir)? else { return Ok(found) };
    // The later frame was either written after our walk, or comes after a corrupt region. A second walk reaches it
    // only in the first case.
    let again = read(log_dir, false, false)?;
    if again.number() < later {
        return Err(error);
    }
    Ok(again)
}

impl View for SegmentView {
    fn small(&mut self) -> Result<Small> {
        let state = self.found.loaded.state.clone();
        Ok(Small {
            identity: state.identity,
            hard_state: state.hard_state,
            cluster: state.cluster,
            snapshot: state.snapshot,
            first: state.first_index,
            last: state.last_index,
        })
    }

    fn entries(&mut self, low: u64, high: u64) -> Result<Vec<Entry>> {
        for _ in 0..TRIES {
            let bounds = &self.found.loaded.bounds;
            if low < bounds.first {
                break;
            }
            if let Some(entries) = self.try_entries(low, high)? {
                return Ok(entries);
            }
            *self = SegmentView::open(&self.log_dir)?;
        }
        Ok(Vec::new())
    }
}
