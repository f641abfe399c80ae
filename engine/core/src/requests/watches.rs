//! Watched queries. A watcher already has a result and waits for a different one. Its request carries the
//! digest of the result that it has seen.
//!
//! After entries are applied, each distinct query is run once on behalf of all its watchers. If the
//! application reports which results may have changed, only those queries are rerun
//! ([`MachineAnswer::Applied`](crate::types::machine::MachineAnswer)). A thousand callers watching a thousand
//! different things then cost one query per change. A query may also read something that the application does not
//! track, so all are rerun once within 30 seconds of such a batch.
//!
//! The first change after an idle period is delivered immediately, because a caller may be waiting for a
//! lock. Two rate limits bound the load on a busy cluster:
//!
//! - The watchers of a query get at most one result every 50 ms. A slow watcher skips results instead of
//!   building a backlog.
//! - After running watched queries, the application gets a pause four times as long as they took, up to 50
//!   ms. A single query is therefore cheap whenever it runs, and a thousand are batched. There is no pause
//!   after a few quick queries that each served a watcher, since those cost no more than ordinary requests.
//!
//! A scan queues each watcher that needs a result with its own client, and the first whose turn comes runs the query.
//! All watchers share that result, except those whose client has no room for it. They wait for a later run.
//!
//! Invariants:
//! - A caller never gets a result from a state older than its `not_before`.
//! - A node that is not following the log answers no watches, because its state may be stale. Its clients are
//!   redirected to another node; local callers wait.
//! - A query without watchers is eventually dropped.
//! - The next scan visits every query whose result may differ from what one of its watchers has.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;

use super::Requests;
use super::operation::Operation;
use super::propose::overloaded;
use super::queries::{Asked, charged, size_of_result};
use super::query_queue::QueryQueue;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::local::Local;
use crate::types::budget::Account;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::query_line::{WaitLimit, WaitingQuery};
use crate::types::request::{Reply, Token};

/// The minimum interval between two results for a query's watchers, and the maximum pause between two scans.
const PACE: Micros = 50_000;
/// The minimum interval between two scans, and the extra time per query that a scan visits.
const LEAST: Micros = 1000;
const LEAST_EACH: Micros = 1;
/// The application spends at most one part in this many of its time on watched queries.
const SHARE: u64 = 5;
/// A scan needs no pause if it runs at most this many queries, and they are answered within this time.
const LIGHT_QUERIES: usize = 2;
const LIGHT_US: Micros = 3000;
/// The limits on the number of watchers and the total size of their queries. Watches are long-lived, and must
/// not crowd out other requests.
const MAX_WATCHERS: usize = 16_384;
const MAX_WATCHED_BYTES: u64 = 64 << 20;
/// The limits on the number and individual size of queries that are briefly kept without watchers. A caller
/// that was just notified usually comes back, already holding the current result.
const KEPT: usize = 4096;
const KEPT_BYTES: usize = 4096;
/// The number of unwatched queries above which a scan drops them.
const FORGOTTEN: usize = 64;
/// How long the application may take over a query before it is suspected of not responding.
const PROMPT: Micros = 2_000_000;
/// How long the application's list of changed results is trusted. It leaves 5 of the 30 seconds for the reruns.
const REFRESH_DELAY: Micros = 25_000_000;
/// The change count that marks a result which the application has invalidated.
const OLD: u64 = u64::MAX;

/// The query results that a batch may have changed.
#[derive(Clone, Copy)]
pub(crate) enum Changed<'a> {
    All,
    /// The delivered or outstanding results of the queries with these numbers.
    Answers(&'a [u64]),
}

struct Watcher {
    /// The digest of the answer that the caller has.
    seen: u64,
    /// The index that the state has to have applied.
    not_before: u64,
    account: Account,
    /// Since when the watcher has been in its client's queue.
    queued: Option<Micros>,
}

impl Watcher {
    /// Whether the caller may lack the current result. `current` is its digest, if that is known.
    fn is_due(&self, applied: u64, current: Option<u64>) -> bool {
        self.not_before <= applied && current != Some(self.seen)
    }
}

/// A watched query.
#[derive(Default)]
struct Watched {
    /// The callers, by their requests.
    watchers: BTreeMap<u64, Watcher>,
    /// The number of the query's latest run, and its start time while the result is outstanding.
    id: u64,
    asked: Option<Micros>,
    /// Whether the application invalidated the result before delivering it.
    overtaken: bool,
    /// The digest of the last result, and the change count of the state that it came from.
    known: Option<(u64, u64)>,
    /// The size of the last result, in bytes.
    size: usize,
    /// When a watcher was last notified of a new result.
    told: Option<Micros>,
}

impl Watched {
    /// Returns when the next answer may go out, if that is later than now.
    fn paused_until(&self, now: Micros) -> Option<Micros> {
        self.told.map(|at| at.saturating_add(PACE)).filter(|until| *until > now)
    }

    /// Whether the query has to be remembered.
    fn is_needed(&self, now: Micros) -> bool {
        !self.watchers.is_empty() || self.asked.is_some() || self.paused_until(now).is_some()
    }

    /// Whether the query must be rerun, because a watcher's result may be out of date.
    fn is_due(&self, applied: u64, changes: u64) -> bool {
        let current = self.current(changes);
        self.asked.is_none() && self.watchers.values().any(|watcher| watcher.is_due(applied, current))
    }

    /// Returns the digest of the last result, unless that may be out of date.
    fn current(&self, changes: u64) -> Option<u64> {
        self.known.filter(|(_, at)| *at == changes).map(|(digest, _)| digest)
    }

    /// Whether a watcher is waiting for an index that has not been applied yet.
    fn is_early(&self, applied: u64) -> bool {
        self.watchers.values().any(|watcher| watcher.not_before > applied)
    }

    /// Invalidates the last result, and any outstanding one.
    fn invalidate(&mut self) {
        self.overtaken = self.asked.is_some();
        self.known = self.known.map(|(digest, _)| (digest, OLD));
    }
}

#[derive(Default)]
pub(crate) struct Watches {
    queries: BTreeMap<Bytes, Watched>,
    /// The queries, by the number of their latest run.
    by_id: BTreeMap<u64, Bytes>,
    /// The queries that the next scan visits, and whether it visits all of them.
    suspects: BTreeSet<Bytes>,
    all: bool,
    /// The number of callers, and of the bytes of their queries.
    watchers: usize,
    bytes: u64,
    /// The global change count: how many times all results were invalidated.
    pub changes: u64,
    /// The time of the last scan.
    looked_at: Option<Micros>,
    /// Whether that scan ran many queries, or one that only repeated its last result.
    was_heavy: bool,
    /// The number of outstanding watched queries, and when the application last answered one.
    asked: usize,
    answered_at: Micros,
    /// When the next scan is due. It may be delayed further (`rests_until`).
    due: Option<Micros>,
    /// When all results are invalidated, because a batch has invalidated only some.
    refresh_at: Option<Micros>,
    /// When this node last followed the log.
    current_at: Micros,
}

impl Watches {
    pub fn len(&self) -> usize {
        self.watchers
    }

    pub fn check(&self, bytes: u64) -> Result<()> {
        if self.watchers >= MAX_WATCHERS || self.bytes.saturating_add(bytes) > MAX_WATCHED_BYTES {
            return overloaded(format!(
                "this node already has {} watches, with {} bytes of queries, and the limits are {MAX_WATCHERS} and \
                 {MAX_WATCHED_BYTES}",
                self.watchers, self.bytes
            ));
        }
        Ok(())
    }

    /// Whether a query is kept after its last watcher leaves.
    fn keeps(&self, query: &Bytes) -> bool {
        query.len() <= KEPT_BYTES && self.queries.len() <= KEPT
    }

    pub fn add(&mut self, query: &Bytes, request: u64, account: Account, seen: u64, not_before: u64, now: Micros) {
        // If the query was not kept, a watcher may have been notified just now.
        let told = (!self.keeps(query)).then_some(now);
        self.watchers = self.watchers.saturating_add(1);
        self.bytes = self.bytes.saturating_add(query.len() as u64);
        let watched = self.queries.entry(query.clone()).or_insert_with(|| Watched { told, ..Watched::default() });
        watched.watchers.insert(request, Watcher { seen, not_before, account, queued: None });
        self.look_soon_at(query);
    }

    pub fn remove(&mut self, query: &Bytes, request: u64) {
        let Some(watched) = self.queries.get_mut(query) else { return };
        if watched.watchers.remove(&request).is_some() {
            self.watchers = self.watchers.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(query.len() as u64);
        }
        if watched.watchers.is_empty() && !self.keeps(query) {
            self.answer_came(query);
            if let Some(watched) = self.queries.remove(query) {
                self.by_id.remove(&watched.id);
            }
        }
    }

    pub fn is_watched(&self, query: &Bytes) -> bool {
        self.queries.get(query).is_some_and(|watched| !watched.watchers.is_empty())
    }

    /// Records that this query is no longer outstanding.
    fn answer_came(&mut self, query: &Bytes) {
        if self.queries.get_mut(query).is_some_and(|watched| watched.asked.take().is_some()) {
            self.asked = self.asked.saturating_sub(1);
        }
    }

    /// Abandons the outstanding result, and schedules the query to run again.
    pub fn ask_again(&mut self, query: &Bytes) {
        self.answer_came(query);
        self.look_soon_at(query);
    }

    /// Schedules the query to run again, because the reply budget had no room for the result of run `id`.
    pub fn result_dropped(&mut self, query: &Bytes, id: u64, size: usize) {
        if let Some(watched) = self.queries.get_mut(query).filter(|watched| watched.id == id) {
            watched.size = size;
            self.ask_again(query);
        }
    }

    /// Returns the size of the last result if the query must run now for this queued watcher. Otherwise the watcher
    /// leaves the queue.
    pub fn needs_run(&mut self, query: &Bytes, request: u64, applied: u64, now: Micros) -> Option<usize> {
        let watched = self.queries.get_mut(query)?;
        let (current, is_paused) = (watched.current(self.changes), watched.paused_until(now).is_some());
        let watcher = watched.watchers.get_mut(&request)?;
        let is_due = watched.asked.is_none() && watcher.is_due(applied, current);
        if is_due && !is_paused {
            return Some(watched.size);
        }
        watcher.queued = None;
        if is_due {
            self.look_soon_at(query);
        }
        None
    }

    /// Records that run `id` of the query starts, in the turn of this watcher.
    pub fn asks(&mut self, query: &Bytes, request: u64, id: u64, now: Micros) {
        let Some(watched) = self.queries.get_mut(query) else { return };
        if let Some(watcher) = watched.watchers.get_mut(&request) {
            watcher.queued = None;
        }
        watched.asked = Some(now);
        self.asked = self.asked.saturating_add(1);
        self.by_id.remove(&watched.id);
        self.by_id.insert(id, query.clone());
        (watched.id, watched.overtaken) = (id, false);
    }

    fn look_soon_at(&mut self, query: &Bytes) {
        self.suspects.insert(query.clone());
        self.due = Some(0);
    }

    /// Returns the earliest time for the next scan.
    fn rests_until(&self) -> Micros {
        let Some(looked_at) = self.looked_at else { return 0 };
        let took = match self.asked {
            0 => self.answered_at.saturating_sub(looked_at),
            _ => PACE, // the application is still running the last scan's queries
        };
        let passed = if self.all { self.queries.len() } else { self.suspects.len() };
        if !self.was_heavy && took <= LIGHT_US && passed <= LIGHT_QUERIES {
            return 0;
        }
        let least = LEAST.saturating_add(LEAST_EACH.saturating_mul(passed as u64));
        looked_at.saturating_add(took.saturating_mul(SHARE).max(least).min(PACE))
    }

    /// Notes that the state machine has applied a batch of commands.
    pub fn batch_applied(&mut self, changed: Changed, now: Micros) {
        if !self.queries.is_empty() {
            self.refresh_at.get_or_insert(now.saturating_add(REFRESH_DELAY));
        }
        self.applied(changed);
    }

    /// Notes that the state machine has applied more of the log.
    pub fn applied(&mut self, changed: Changed) {
        match changed {
            Changed::All => {
                self.changes = self.changes.saturating_add(1);
                self.all = !self.queries.is_empty();
                self.refresh_at = None;
            }
            Changed::Answers(ids) => {
                for query in ids.iter().filter_map(|id| self.by_id.get(id)) {
                    if let Some(watched) = self.queries.get_mut(query) {
                        watched.invalidate();
                        self.suspects.insert(query.clone());
                    }
                }
            }
        }
        if self.all || !self.suspects.is_empty() {
            self.due = Some(0);
        }
    }

    /// Queues the watchers of a query that must run now, and returns whether there were any. If the query need not
    /// run yet, records whether the next scan must visit it.
    fn look_at(
        &mut self,
        query: &Bytes,
        watched: &mut Watched,
        applied: u64,
        now: Micros,
        queue: &mut QueryQueue,
    ) -> bool {
        if watched.is_early(applied) {
            self.suspects.insert(query.clone());
        }
        if !watched.is_due(applied, self.changes) {
            return false;
        }
        let Some(later) = watched.paused_until(now) else {
            let (current, mut has_queued) = (watched.current(self.changes), false);
            for (request, watcher) in &mut watched.watchers {
                if watcher.queued.is_none() && watcher.is_due(applied, current) {
                    (watcher.queued, has_queued) = (Some(now), true);
                    queue.push(&watcher.account, false, WaitingQuery::new(*request, now, WaitLimit::NONE));
                }
            }
            return has_queued;
        };
        self.suspects.insert(query.clone());
        self.due = Some(self.due.map_or(later, |due| due.min(later)));
        false
    }

    /// When the next scan is due, provided that this node follows the log.
    pub fn next_poll(&self) -> Option<Micros> {
        Some(self.due?.max(self.rests_until()))
    }

    /// Scans the queries whose results may have changed, if that is due, and queues those that must run.
    pub(super) fn poll(&mut self, applied: u64, now: Micros, queue: &mut QueryQueue) {
        if self.refresh_at.is_some_and(|at| at <= now) {
            self.applied(Changed::All);
        }
        if self.next_poll().is_none_or(|due| due > now) {
            return;
        }
        (self.due, self.looked_at) = (None, Some(now));
        let (all, suspects, mut queries) = (take(&mut self.all), take(&mut self.suspects), take(&mut self.queries));
        if all || queries.len() > self.watchers.saturating_mul(2).saturating_add(FORGOTTEN) {
            queries.retain(|_, watched| {
                let is_needed = watched.is_needed(now);
                if !is_needed {
                    self.by_id.remove(&watched.id);
                }
                is_needed
            });
        }
        let mut due = 0usize;
        if all {
            for (query, watched) in &mut queries {
                due = due.saturating_add(self.look_at(query, watched, applied, now, queue).into());
            }
        } else {
            for query in suspects {
                let Some(watched) = queries.get_mut(&query) else { continue };
                due = due.saturating_add(self.look_at(&query, watched, applied, now, queue).into());
            }
        }
        (self.queries, self.was_heavy) = (queries, due > LIGHT_QUERIES);
    }
}

impl Requests {
    /// Notes that the state has changed, so that watched queries may have other results.
    pub(crate) fn state_changed(&mut self, changed: Changed) {
        self.watches.applied(changed);
    }

    pub(crate) fn next_watch_scan(&self) -> Option<Micros> {
        self.watches.next_poll()
    }

    /// Delivers a query result to the watchers that have a different one.
    pub(super) fn tell_watchers(
        &mut self,
        local: &Local,
        pipeline: &ApplyPipeline,
        query: &Bytes,
        id: u64,
        asked: &Asked,
        answer: Result<Reply>,
    ) {
        if self.watches.queries.get(query).is_none_or(|watched| watched.id != id) {
            return; // the query was dropped meanwhile, so this result may be out of date
        }
        self.watches.answer_came(query);
        self.watches.answered_at = local.now;
        let (applied, changes) = (pipeline.applied_index(), self.watches.changes);
        let Some(watched) = self.watches.queries.get_mut(query) else { return };
        let digest = match &answer {
            Ok(Reply::Answered { digest, .. }) => Some(*digest),
            _ => None,
        };
        self.watches.was_heavy |= watched.known.is_some_and(|(before, _)| Some(before) == digest);
        watched.known = digest.map(|digest| (digest, if watched.overtaken { OLD } else { asked.changes }));
        watched.size = size_of_result(&answer);
        let waits = |watcher: &Watcher| watcher.is_due(asked.applied, digest);
        let told = watched.watchers.iter().filter(|(_, watcher)| waits(watcher));
        let told: Vec<_> = told
            .filter_map(|(request, watcher)| Some((*request, charged(&watcher.account, answer.clone())?)))
            .collect();
        if !told.is_empty() {
            watched.told = Some(local.now);
        }
        for (request, answer) in told {
            self.complete(request, answer);
        }
        // The state may have changed since the query started.
        let is_suspect = |watched: &Watched| watched.is_due(applied, changes) || watched.is_early(applied);
        if self.watches.queries.get(query).is_some_and(is_suspect) {
            self.watches.look_soon_at(query);
        }
    }

    /// Returns the reply for a watch that reached its deadline with an unchanged result. Returns `None` if
    /// the result is not known to be unchanged, or if the request is not a watch.
    pub(super) fn unchanged(
        &self,
        local: &Local,
        pipeline: &ApplyPipeline,
        request: u64,
        follows_log: bool,
    ) -> Option<Reply> {
        let Operation::Watch(query) = &self.pending.get(request)?.operation else { return None };
        let watched = self.watches.queries.get(query)?;
        let Watcher { seen, not_before, queued, .. } = watched.watchers.get(&request)?;
        let answers = queued.or(watched.asked).is_none_or(|at| local.now.saturating_sub(at) < PROMPT);
        let current = follows_log && *not_before <= pipeline.applied_index();
        (answers && current && watched.known.is_some()).then(|| Reply::Answered {
            data: Bytes::new(),
            index: *not_before,
            digest: *seen,
        })
    }

    /// Rejects clients' watches if this node has not followed the log for two election timeouts, so that they
    /// try another node.
    pub(crate) fn refuse_watches(&mut self, local: &Local, follows_log: bool, is_call: impl Fn(Token) -> bool) {
        if self.watches.len() == 0 || follows_log {
            self.watches.current_at = local.now;
            return;
        }
        if self.watches.current_at.saturating_add(local.grace()) > local.now {
            return;
        }
        let watchers = self.watches.queries.values().flat_map(|watched| watched.watchers.keys());
        let is_call = |request: &&u64| self.pending.get(**request).is_some_and(|p| is_call(p.token));
        let calls: Vec<u64> = watchers.filter(is_call).copied().collect();
        let text = format!("node {} is not receiving commits from a leader; watch on another node", local.id);
        for request in calls {
            self.complete(request, Err(Error::not_done(ErrorCode::NoLeader, text.clone())));
        }
    }
}
