//! Finds the runs of entries in the data file of an incomplete copy.
//!
//! A copy reads the meta pages first. If the node commits three more times before the copy is done, it may reuse pages
//! of their tree. Full leaves do not move, so the entries are then collected from all leaves in the file.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::rc::Rc;

use super::file::PageFile;
use super::format::PageKind;
use super::page::Page;
use super::proof::Newest;
use super::view::some_entries;
use crate::core::FOUNDING_INDEX;
use crate::entry::{Entries, Entry};
use crate::error::{ErrorCode, Result};
use crate::log::files::{DATA_FILE, NumberFile, corrupt, missing_entry};
use crate::log::load::load;
use crate::log::record::{self, Key, Proof, SmallRecords};
use crate::log::salvage::{Run, Salvage};
use crate::log_state::{ClusterRecord, Identity, LogState};

pub(crate) fn read(log_dir: &Path) -> Result<Salvage> {
    let pages = Rc::new(PageFile::open(&log_dir.join(DATA_FILE))?);
    let tree = Newest::find(&pages).and_then(|newest| Ok((load(&pages, &newest, true)?.state, newest)));
    let Some((state, newest)) = unless_corrupt(tree)? else { return from_leaves(&pages, log_dir) };

    let clean = NumberFile::read(&NumberFile::clean(log_dir));
    if newest.unfinished && clean == newest.bounds.number.checked_add(1) {
        return Err(corrupt(pages.path(), "the last commit before a graceful stop is damaged"));
    }
    let was_stopped = clean == Some(newest.bounds.number);
    let LogState { identity, cluster, snapshot, hard_state, first_index: first, last_index: last, terms, .. } = state;
    let read = Box::new(move |low, high| some_entries(&pages, &newest, low, high));
    let runs = (first <= last).then(|| Run { first, last, commit: hard_state.commit, terms, read });
    let runs = runs.into_iter().collect();
    Ok(Salvage { identity, cluster, snapshot, term: hard_state.term, last, was_stopped, runs })
}

fn unless_corrupt<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code == ErrorCode::CorruptData => Ok(None),
        other => other.map(Some),
    }
}

fn from_leaves(pages: &Rc<PageFile>, log_dir: &Path) -> Result<Salvage> {
    let proofs = [pages.proof(0)?, pages.proof(1)?];
    let proof = proofs.iter().filter_map(|proof| record::decode_proof(proof).ok()).max_by_key(|proof| proof.txn);
    let Some(proof) = proof else { return Err(corrupt(pages.path(), "neither meta page has a valid proof")) };

    let mut leaves = Leaves::default();
    for number in 2..pages.page_count()? {
        if let Some(leaf) = unless_corrupt(pages.tree_page(number))?.filter(|page| page.kind == PageKind::Leaf) {
            leaves.add(pages, number, &leaf)?;
        }
    }

    let last = leaves.entries.keys().map(|(index, _)| *index).fold(proof.bounds.last, u64::max);
    let term = leaves.entries.keys().map(|(_, term)| *term).fold(proof.hard_state.term, u64::max);
    let has_later_commit = last > proof.bounds.last || NumberFile::newest(log_dir) > Some(proof.bounds.number);
    if !has_later_commit {
        return Err(corrupt(pages.path(), "its pages are damaged, and no later commit can have reused them"));
    }
    let runs = leaves.runs(pages, &proof);
    let (Some(identity), Some(cluster)) = (leaves.identity, leaves.cluster) else {
        return Err(corrupt(pages.path(), "one of the log's own records is missing"));
    };
    Ok(Salvage { identity, cluster, snapshot: None, term, last, was_stopped: false, runs })
}

/// An index and a term, which together identify an entry and all entries before it.
type EntryId = (u64, u64);

#[derive(Clone, Copy)]
struct Place {
    page: u64,
    node: usize,
}

/// The intact records in all leaves, including the leaves of earlier and later commits.
#[derive(Default)]
struct Leaves {
    identity: Option<Identity>,
    cluster: Option<ClusterRecord>,
    entries: BTreeMap<EntryId, Place>,
    /// For the first entry of a term: the entry before it in the same leaf.
    before_term: BTreeMap<EntryId, EntryId>,
}

impl Leaves {
    fn add(&mut self, pages: &PageFile, page: u64, leaf: &Page) -> Result<()> {
        let mut small = SmallRecords::default();
        let mut previous: Option<EntryId> = None;
        for node in 0..leaf.len() {
            let Some(key) = leaf.key(node).and_then(record::parse_key) else { continue };
            let Some(value) = value_of(pages, leaf, node)? else { continue };
            let index = match key {
                Key::Entry(index) => index,
                Key::Meta(meta) => {
                    // Another leaf may have an intact one.
                    let _ = small.decode(meta, &value);
                    continue;
                }
            };
            let Ok(header) = record::decode_entry_header(index, &value) else { continue };
            if record::check_payload(&header, &value).is_err() {
                continue;
            }
            let id = (index, header.term);
            self.entries.insert(id, Place { page, node });
            if let Some(before) =
                previous.replace(id).filter(|(at, term)| at.saturating_add(1) == index && *term < id.1)
            {
                self.before_term.insert(id, before);
            }
        }

        // Identities have no order, so take the one that restricts a recovery most.
        let strictness =
            |one: &Identity| (one.incarnation.is_some(), one.releases.is_invalid(), one.releases.healed_index);
        self.identity = self.identity.take().into_iter().chain(small.identity).max_by_key(strictness);
        self.cluster = self.cluster.take().into_iter().chain(small.cluster).max_by_key(|cluster| cluster.index);
        Ok(())
    }

    /// Returns the entry that provably comes before this one. Old leaves can hold entries that a leader has replaced, so
    /// the index alone proves nothing.
    fn before(&self, id: EntryId) -> Option<EntryId> {
        let same_term = (id.0.checked_sub(1)?, id.1);
        self.entries.contains_key(&same_term).then_some(same_term).or_else(|| self.before_term.get(&id).copied())
    }

    fn runs(&self, pages: &Rc<PageFile>, proof: &Proof) -> Vec<Run> {
        let continued: HashSet<EntryId> = self.entries.keys().filter_map(|id| self.before(*id)).collect();
        let ends = self.entries.keys().filter(|id| !continued.contains(id));
        ends.map(|end| self.run_up_to(*end, pages, proof)).collect()
    }

    fn run_up_to(&self, end: EntryId, pages: &Rc<PageFile>, proof: &Proof) -> Run {
        let mut ids: Vec<EntryId> = std::iter::successors(Some(end), |id| self.before(*id)).collect();
        ids.reverse();
        let places: Vec<Place> = ids.iter().filter_map(|id| self.entries.get(id)).copied().collect();
        let (first, (last, last_term)) = (ids.first().map_or(end.0, |id| id.0), end);
        ids.dedup_by_key(|(_, term)| *term);

        // A leader has everything that was committed up to its term.
        let commit = if last_term >= proof.hard_state.term { proof.hard_state.commit } else { FOUNDING_INDEX };
        let pages = Rc::clone(pages);
        let read = Box::new(move |low: u64, high| {
            let skipped = usize::try_from(low.saturating_sub(first)).unwrap_or(usize::MAX);
            read_entries(&pages, places.get(skipped..).unwrap_or_default(), low, high)
        });
        Run { first, last, commit, terms: ids, read }
    }
}

/// Returns `None` if the value's own pages have been reused.
fn value_of(pages: &PageFile, leaf: &Page, node: usize) -> Result<Option<Vec<u8>>> {
    match leaf.value(node) {
        Some(Ok(value)) => Ok(Some(value.to_vec())),
        Some(Err((page, size))) => unless_corrupt(pages.far_value(page, size)),
        None => Ok(None),
    }
}

/// Reads the entries `low..high`. `places` begins with that of `low`.
fn read_entries(pages: &PageFile, places: &[Place], low: u64, high: u64) -> Result<Vec<Entry>> {
    let mut entries = Entries::default();
    for (place, index) in places.iter().zip(low..high) {
        let value = value_of(pages, &pages.tree_page(place.page)?, place.node)?.unwrap_or_default();
        record::gather_entry(index, &value, &mut entries).map_err(|_| missing_entry(pages.path(), index))?;
    }
    Ok(entries.whole())
}
