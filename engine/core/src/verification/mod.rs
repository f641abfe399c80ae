//! Compares the members' states, slice by slice (S25, state digests). This file has the part that every node
//! runs; `pass` has the leader's.
//!
//! ```text
//!  leader                      log                 every node
//!    next cursor ───────────► slice entry ───────► state machine hashes the slice at that index
//!    compares ◄──────────────────────────────────── digest, outside the log
//!    difference, or the end ► report entry ──────► cluster state ─► status, events
//! ```

mod compare;
mod pass;

use bytes::Bytes;
use prost::Message as _;

use crate::known_bugs::{self, Bug};
use crate::log_cache::entry_context::{Context, EntryKind, Origin};
use crate::machine_versions::nodes;
use crate::requests::propose::Proposed;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::entry::Entry;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine::MachineRequest;
use crate::types::request::Reply;
use crate::types::status::Event;
use crate::types::verification::{CheckRecord, Difference, PassProgress, Slice, SliceDigest, VerificationStatus};
use crate::{Core, Outbound, PeerMessage};
use compare::{printable, MAX_DIFFERENCES};
use pass::Schedule;

/// A slice that this node has yet to hash.
struct DueSlice {
    index: u64,
    term: u64,
    cursor: Bytes,
}

#[derive(Default)]
pub(crate) struct Checks {
    /// The commit index at startup. No leader waits for this process to hash a slice up to there.
    replayed_index: u64,
    /// The newest applied entry that may have changed the state or the members.
    changed_index: u64,
    due: Option<DueSlice>,
    /// The latest encoded digest that this node has sent, and its recipient.
    sent: Option<(NodeId, Bytes)>,
    /// The term and progress of the newest slice, until a report ends its pass.
    running: Option<(u64, PassProgress)>,
    /// The number of differences reported as events since the alarm was raised.
    announced: usize,
    schedule: Schedule,
}

impl Checks {
    pub fn new(commit_index: u64) -> Self {
        Checks { replayed_index: commit_index, ..Checks::default() }
    }

    /// The index at which the state machine's next batch must end, so that a slice is hashed there.
    pub fn due_index(&self) -> Option<u64> {
        self.due.as_ref().map(|due| due.index).filter(|_| !known_bugs::on(Bug::HashesAtAnyIndex))
    }

    /// The digest that this peer may have lost with a stream. It ignores one that it no longer waits for.
    pub fn digest_sent_to(&self, peer: NodeId) -> Option<Bytes> {
        self.sent.as_ref().filter(|(to, _)| *to == peer).map(|(_, digest)| digest.clone())
    }

    /// Notes that the entries in `from..=upto` were committed. `internal` are those that the core applies itself.
    pub fn note_committed(&mut self, from: u64, upto: u64, internal: &[Entry]) {
        let kinds = internal.iter().filter_map(Context::of).map(|context| context.kind);
        let inert =
            kinds.filter(|kind| matches!(kind, EntryKind::Slice | EntryKind::CheckReport | EntryKind::RollCall));
        if from.saturating_add(inert.count() as u64) <= upto {
            self.changed_index = upto;
        }
    }
}

fn differences(cluster: &ClusterState) -> &[Difference] {
    cluster.checks.as_ref().map_or(&[], |record| &record.differences)
}

impl Core {
    pub(crate) fn apply_slice(&mut self, entry: &Entry) {
        let Ok(Slice { cursor, started_index, slices, permille }) = Slice::decode(entry.data.as_ref()) else { return };
        let progress = PassProgress { started_index, slices, progress: f64::from(permille.min(1000)) / 1000.0 };
        self.checks.running = Some((entry.term, progress));
        let awaited = entry.index > self.checks.replayed_index && entry.term == self.term();
        self.checks.due = (awaited && self.config.digest_version != 0).then(|| DueSlice {
            index: entry.index,
            term: entry.term,
            cursor: cursor.into(),
        });
    }

    /// Asks the state machine for the due slice, once it has been given exactly the entries up to there.
    pub(crate) fn request_digest(&mut self) {
        let queued = self.pipeline.queued();
        let Some(DueSlice { index, term, cursor }) = self.checks.due.take_if(|due| due.index <= queued) else { return };
        let overtaken = index < queued && !known_bugs::on(Bug::HashesAtAnyIndex);
        if overtaken || self.pipeline.is_replaced() || self.is_held_back() {
            return self.slice_hashed(index, SliceDigest { abstains: true, ..SliceDigest::default() });
        }
        let id = self.pipeline.digest(index);
        self.out.machine.push(MachineRequest::Digest { id, index, term, cursor });
    }

    /// Passes this node's digest of the slice at `index` to the leader.
    pub(crate) fn slice_hashed(&mut self, index: u64, digest: SliceDigest) {
        let failure = digest.failure.as_deref().map(printable).or_else(|| digest.exceeded_limit());
        let cost_us = digest.cost_us;
        let digest = SliceDigest { index, cost_us, ..failure.map_or(digest, SliceDigest::failed) };
        let leader = self.leader_id();
        if self.is_leader() {
            self.collect_digest(self.id, digest);
        } else if leader != 0 && self.listens_to(leader) {
            let encoded = Bytes::from(digest.encode_to_vec());
            self.checks.sent = Some((leader, encoded.clone()));
            self.out.messages.push(Outbound { to: leader, body: PeerMessage::SliceDigest(encoded) });
        }
    }

    /// Handles a peer's encoded [`SliceDigest`].
    pub fn receive_slice_digest(&mut self, from: NodeId, bytes: &[u8]) {
        self.note_heard_from(from);
        if self.failed.is_none() && self.listens_to(from) {
            if let Some(digest) = SliceDigest::from_peer(bytes) {
                self.collect_digest(from, digest);
            }
        }
    }

    pub(crate) fn apply_check_report(&mut self, entry: &Entry) {
        let Ok(report) = CheckRecord::decode(entry.data.as_ref()) else { return };
        if report.last.is_some() {
            (self.checks.running, self.checks.due) = (None, None);
        }
        self.change_record(entry.index, |record| {
            record.differences = report.differences;
            record.last = report.last.or(record.last.take());
        });
    }

    fn change_record(&mut self, index: u64, change: impl FnOnce(&mut CheckRecord)) {
        let mut cluster = ClusterState::clone(&self.cluster);
        change(cluster.checks.get_or_insert_default());
        self.set_cluster(index, cluster);
    }

    /// Reports what has changed in the results since `before`. Under load, each pass may name other keys, so
    /// only the first few differences of an alarm become events.
    pub(crate) fn announce_checks(&mut self, before: &ClusterState, index: u64) {
        let (known, current) = (differences(before), differences(&self.cluster));
        if current.is_empty() && !known.is_empty() {
            self.checks.announced = 0;
            self.out.events.push(Event::StatesAgree { index });
        }
        let new = current.iter().filter(|difference| !known.iter().any(|old| old.is_like(difference)));
        for difference in new.take(MAX_DIFFERENCES.saturating_sub(self.checks.announced)) {
            self.checks.announced = self.checks.announced.saturating_add(1);
            self.out.events.push(Event::StatesDiffer(difference.clone()));
        }
    }

    /// The members that are known not to hash like this node. All of them, if this node has no digests.
    fn members_without_digests(&self) -> Vec<NodeId> {
        let own = self.config.digest_version;
        let lacks = |id: &NodeId| match self.peers.info(*id) {
            _ if *id == self.id => own == 0,
            Some(info) => info.digest_version == 0 || (own != 0 && info.digest_version != own),
            None => false,
        };
        self.cluster.members().iter().map(|member| member.id).filter(lacks).collect()
    }

    /// On the leader, appends a request to verify.
    pub(crate) fn propose_verify(&mut self, origin: Origin) -> Result<Proposed> {
        let lacking = self.members_without_digests();
        if !lacking.is_empty() {
            let text = format!(
                "cannot compare states: the state machine on {} computes no digest, or another kind than the leader's. Run the same \
                 application and raftify release on all members. A byte store needs a state_digest method, and a C application the digest callback",
                nodes(&lacking)
            );
            return Err(Error::not_done(ErrorCode::Membership, text).lasting());
        }
        Ok(self.append_request(EntryKind::Verify, Vec::new(), origin))
    }

    /// Appends an internal entry on behalf of a request, which completes when its node applies the entry.
    pub(crate) fn append_request(&mut self, kind: EntryKind, data: Vec<u8>, origin: Origin) -> Proposed {
        let context = self.context(kind, origin.node, origin.start, origin.sequence);
        let Some((index, term)) = self.append(vec![Entry { data: data.into(), context, ..Entry::default() }]) else {
            return Proposed::Later;
        };
        self.note_entry_for_all(index);
        Proposed::At(index, term)
    }

    pub(crate) fn apply_verify(&mut self, entry: &Entry, request: Option<u64>) {
        self.change_record(entry.index, |record| record.requested_index = entry.index);
        if let Some(request) = request {
            self.complete(request, Ok(Reply::committed_at(entry.index)));
        }
    }

    /// `None` if no member is known to compute digests, and none ever has.
    pub(crate) fn verification_status(&self) -> Option<VerificationStatus> {
        let hashes = |id: NodeId| self.peers.info(id).is_some_and(|info| info.digest_version != 0);
        let used = self.config.digest_version != 0 || self.cluster.members().iter().any(|member| hashes(member.id));
        (used || self.cluster.checks.is_some()).then(|| VerificationStatus {
            waiting_for: self.members_without_digests(),
            running: self.checks.running.filter(|(term, _)| *term == self.term()).map(|(_, progress)| progress),
            last: self.cluster.checks.as_ref().and_then(|record| record.last.clone()),
            differences: differences(&self.cluster).to_vec(),
            replaced_states: self.snapshots.catch_up.replaced.clone(),
        })
    }
}
