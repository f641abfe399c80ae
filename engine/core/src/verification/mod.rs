//! Compares the members' states, slice by slice (S25, state digests). This file has the part that every node
//! runs; `pass` has the leader's.
//!
//! ```text
//!  leader                      log                 every node
//!    next cursor ───────────► slice entry ───────► state machine hashes the slice at that index
//!    compares ◄──────────────────────────────────── digest, outside the log
//!    difference, or the end ► report entry ──────► cluster state ─► status, events
//! ```

#[cfg(test)]
mod alone_tests;
pub(crate) mod compare;
mod pace;
pub(crate) mod pass;

use bytes::Bytes;
use prost::Message as _;

use crate::actions::{Actions, PeerMessage};
use crate::apply::pipeline::ApplyPipeline;
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::own_entries::Planned;
use crate::peers::table::PeerTable;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::entry::Entry;
use crate::types::entry_context::Context;
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::ids::nodes;
use crate::types::machine::MachineRequest;
use crate::types::status::Event;
use crate::types::verification::{
    CheckRecord, Difference, PassProgress, ReplacedState, Slice, SliceDigest, VerificationStatus,
};
use compare::MAX_DIFFERENCES;
use pace::Pace;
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
    pace: Pace,
}

fn differences(cluster: &ClusterState) -> &[Difference] {
    cluster.checks.as_ref().map_or(&[], |record| &record.differences)
}

/// The members that are known not to hash like this node. All of them, if this node has no digests.
pub(crate) fn members_without_digests(local: &Local, peers: &PeerTable) -> Vec<NodeId> {
    let own = local.config.digest_version;
    let lacks = |id: &NodeId| match peers.info(*id) {
        _ if *id == local.id => own == 0,
        Some(info) => info.digest_version == 0 || (own != 0 && info.digest_version != own),
        None => false,
    };
    local.cluster.member_ids().filter(lacks).collect()
}

/// On the leader, checks a request to verify.
pub(crate) fn plan_verify(local: &Local, peers: &PeerTable) -> Result<Planned> {
    let lacking = members_without_digests(local, peers);
    if !lacking.is_empty() {
        let text = format!(
            "cannot compare states: the state machine on {} computes no digest, or another kind than the leader's. Run the same \
             application and raftify release on all members. A byte store needs a state_digest method, and a C application the digest callback",
            nodes(&lacking)
        );
        return Err(Error::not_done(ErrorCode::Membership, text).lasting());
    }
    Ok(Planned::Entry(Vec::new()))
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

    pub(crate) fn apply_slice(&mut self, local: &Local, consensus: &Consensus, entry: &Entry) {
        let Ok(Slice { cursor, started_index, slices, permille }) = Slice::decode(entry.data.as_ref()) else { return };
        let progress = PassProgress { started_index, slices, progress: f64::from(permille.min(1000)) / 1000.0 };
        self.running = Some((entry.term, progress));
        let awaited = entry.index > self.replayed_index && entry.term == consensus.term();
        self.due = (awaited && local.config.digest_version != 0).then(|| DueSlice {
            index: entry.index,
            term: entry.term,
            cursor: cursor.into(),
        });
    }

    /// Asks the state machine for the due slice, once it has been given exactly the entries up to there. Returns the
    /// slice's index instead if this node cannot hash it.
    pub(crate) fn request_digest(
        &mut self,
        pipeline: &mut ApplyPipeline,
        out: &mut Actions,
        is_held_back: bool,
    ) -> Option<u64> {
        let queued = pipeline.queued();
        let DueSlice { index, term, cursor } = self.due.take_if(|due| due.index <= queued)?;
        let overtaken = index < queued && !known_bugs::on(Bug::HashesAtAnyIndex);
        if overtaken || pipeline.is_replaced() || is_held_back {
            return Some(index);
        }
        out.machine.push(MachineRequest::Digest { id: pipeline.digest(index), index, term, cursor });
        None
    }

    pub(crate) fn send_digest(&mut self, out: &mut Actions, leader: NodeId, digest: &SliceDigest) {
        let encoded = Bytes::from(digest.encode_to_vec());
        self.sent = Some((leader, encoded.clone()));
        out.send(leader, PeerMessage::SliceDigest(encoded));
    }

    /// Returns the cluster's record of results with this report added.
    pub(crate) fn apply_check_report(&mut self, local: &Local, entry: &Entry) -> Option<CheckRecord> {
        let report = CheckRecord::decode(entry.data.as_ref()).ok()?;
        if report.last.is_some() {
            (self.running, self.due) = (None, None);
        }
        let before = local.cluster.checks.as_deref().cloned().unwrap_or_default();
        Some(CheckRecord { differences: report.differences, last: report.last.or(before.last), ..before })
    }

    /// Reports what has changed in the results since `before`. Under load, each pass may name other keys, so
    /// only the first few differences of an alarm become events.
    pub(crate) fn announce(&mut self, local: &Local, out: &mut Actions, before: &ClusterState, index: u64) {
        let (known, current) = (differences(before), differences(&local.cluster));
        if current.is_empty() && !known.is_empty() {
            self.announced = 0;
            out.events.push(Event::StatesAgree { index });
        }
        let new = current.iter().filter(|difference| !known.iter().any(|old| old.is_like(difference)));
        for difference in new.take(MAX_DIFFERENCES.saturating_sub(self.announced)) {
            self.announced = self.announced.saturating_add(1);
            out.events.push(Event::StatesDiffer(difference.clone()));
        }
    }

    /// `None` if no member is known to compute digests, and none ever has.
    pub(crate) fn status(
        &self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        replaced_states: &[ReplacedState],
    ) -> Option<VerificationStatus> {
        let hashes = |id: NodeId| peers.info(id).is_some_and(|info| info.digest_version != 0);
        let used = local.config.digest_version != 0 || local.cluster.members().iter().any(|member| hashes(member.id));
        (used || local.cluster.checks.is_some()).then(|| VerificationStatus {
            waiting_for: members_without_digests(local, peers),
            running: self.running.filter(|(term, _)| *term == consensus.term()).map(|(_, progress)| progress),
            last: local.cluster.checks.as_ref().and_then(|record| record.last.clone()),
            differences: differences(&local.cluster).to_vec(),
            replaced_states: replaced_states.to_vec(),
        })
    }
}
