//! The wrapper around raft-rs. No other file touches its node, so every place where we read its state or overrule it
//! has a name here.

pub(crate) mod election_timer;
pub(crate) mod validate;

use std::sync::Arc;

use raft::eraftpb::{ConfChangeV2, ConfState, HardState, Message, MessageType, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, INVALID_ID, Progress, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};

use crate::known_bugs::{self, Bug};
use crate::log_cache::LogCache;
use crate::log_cache::entry_slice::Append;
use crate::log_cache::payloads::{self, EntryPayloads};
use crate::rng::Rng;
use crate::types::cluster::NodeId;
use crate::types::config::Config;
use crate::types::entry::Entry;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::incoming_message::IncomingMessage;
use crate::types::log_state::SnapshotMeta;
use election_timer::ElectionTimer;
use validate::RaftPosition;

pub(crate) struct Consensus {
    raw: RawNode<LogCache>,
    timer: ElectionTimer,
    /// Raft holds only the headers of new entries. Their data waits here until they are written.
    payloads: EntryPayloads,
    /// Raft messages that could not be sent, as (peer, kind). They are kept until it is safe to notify raft.
    unsent: Vec<(NodeId, MessageType)>,
}

fn raft_config(node_id: NodeId, config: &Config, applied: u64) -> raft::Config {
    let (low, high) = config.election_range();
    raft::Config {
        id: node_id,
        election_tick: config.election_tick as usize,
        heartbeat_tick: config.heartbeat_tick as usize,
        applied,
        max_size_per_msg: config.max_size_per_msg,
        max_inflight_msgs: config.max_inflight_msgs as usize,
        check_quorum: config.check_quorum,
        pre_vote: config.pre_vote,
        min_election_tick: low as usize,
        max_election_tick: high as usize,
        // Raft's batching has a bug: it merges entries into an earlier empty append, regardless of that
        // append's position in the log.
        batch_append: known_bugs::on(Bug::MergesAppendsBlindly),
        priority: config.priority,
        // The core enforces this limit before raft sees the proposals, because raft would drop the whole
        // batch.
        max_uncommitted_size: raft::NO_LIMIT,
        max_committed_size_per_ready: config.max_committed_size_per_ready,
        ..raft::Config::default()
    }
}

/// Raft's state.
impl Consensus {
    pub fn new(id: NodeId, config: &Config, log: LogCache, applied: u64, timer: ElectionTimer) -> Result<Self> {
        // Discard raft's own logging: everything important is reported as an event.
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config(id, config, applied), log, &logger)
            .map_err(|e| Error::not_done(ErrorCode::InvalidConfig, format!("raft rejected this configuration: {e}")))?;
        Ok(Consensus { raw, timer, payloads: EntryPayloads::default(), unsent: Vec::new() })
    }

    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub fn role(&self) -> StateRole {
        self.raw.raft.state
    }

    pub fn is_leader(&self) -> bool {
        self.role() == StateRole::Leader
    }

    /// The leader's id, or 0 if none is known.
    pub fn leader_id(&self) -> NodeId {
        self.raw.raft.leader_id
    }

    pub fn hard_state(&self) -> HardState {
        self.raw.raft.hard_state()
    }

    pub fn commit_index(&self) -> u64 {
        self.raw.raft.raft_log.committed
    }

    pub fn last_index(&self) -> u64 {
        self.raw.raft.raft_log.last_index()
    }

    pub fn last_term(&self) -> u64 {
        self.raw.raft.raft_log.last_term()
    }

    pub fn persisted_index(&self) -> u64 {
        self.raw.raft.raft_log.persisted
    }

    pub fn is_log_durable(&self) -> bool {
        self.last_index() == self.persisted_index()
    }

    /// The term of an entry, including one that [`Self::log`] does not have yet.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.raw.raft.raft_log.term(index).ok().filter(|term| *term != 0)
    }

    pub fn log(&self) -> &LogCache {
        self.raw.store()
    }

    pub fn log_mut(&mut self) -> &mut LogCache {
        self.raw.mut_store()
    }

    /// The snapshot that the log references, if any.
    pub fn snapshot(&self) -> Option<Arc<SnapshotMeta>> {
        self.log().snapshot_meta().cloned()
    }

    pub fn snapshot_index(&self) -> u64 {
        self.log().snapshot_meta().map_or(0, |meta| meta.index)
    }

    /// A member's replication progress. It is current only on the leader.
    pub fn progress(&self, id: NodeId) -> Option<&Progress> {
        self.raw.raft.prs().get(id)
    }

    pub fn match_index(&self, id: NodeId) -> u64 {
        self.progress(id).map_or(0, |progress| progress.matched)
    }

    /// Whether the voters for which `counts` holds are a majority. During a joint change, that takes both memberships.
    pub fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let members = self.raw.raft.prs();
        members.has_quorum(&members.iter().map(|(id, _)| *id).filter(|id| counts(*id)).collect())
    }

    pub fn has_pending_conf(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// The index that a leader must apply before it may propose a membership change. It cannot tell which of its
    /// inherited entries are such changes, so this is at least the last index that its log had when it was elected.
    pub fn pending_conf_index(&self) -> u64 {
        self.raw.raft.pending_conf_index
    }

    pub fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Whether this node leads, and knows everything that earlier leaders have committed.
    pub fn is_established_leader(&self) -> bool {
        self.is_leader() && self.has_committed_in_term()
    }

    pub fn is_promotable(&self) -> bool {
        self.raw.raft.promotable()
    }

    pub fn is_sole_voter(&self) -> bool {
        self.raw.raft.prs().is_singleton()
    }

    /// The ticks since this node last heard from its leader.
    pub fn election_elapsed(&self) -> u64 {
        self.raw.raft.election_elapsed as u64
    }

    /// Calls `check` with the position against which incoming messages are validated.
    pub fn with_position<T>(&self, check: impl FnOnce(&RaftPosition<'_>) -> T) -> T {
        check(&RaftPosition {
            id: self.raw.raft.id,
            term: self.term(),
            commit: self.commit_index(),
            last_index: self.last_index(),
            leads: self.is_leader(),
            log: self.log(),
            term_at: &|index| self.term_at(index),
        })
    }

    /// Lets a test put raft into any state.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn raft(&mut self) -> &mut raft::Raft<LogCache> {
        &mut self.raw.raft
    }
}

/// Elections and leadership transfers.
impl Consensus {
    /// Advances raft's clock. With `waits_longer`, a new election timeout comes from the upper half of its range.
    pub fn tick(&mut self, config: &Config, waits_longer: bool, rng: &mut Rng) {
        let (low, high) = config.election_range();
        let low = if waits_longer { low.midpoint(high) } else { low };
        let ticks = self.timer.ticks((self.term(), self.role(), self.leader_id()), low..high, rng);
        self.raw.raft.set_randomized_election_timeout(ticks);
        if self.raw.tick() && !self.is_leader() {
            // If the campaign fails, the next one waits for a new election timeout.
            self.timer.restart();
        }
    }

    /// Whether this node is the only voter, and has yet to elect itself.
    pub fn must_campaign_alone(&self) -> bool {
        self.timer.is_immediate
    }

    pub fn campaign_alone(&mut self) {
        self.timer.is_immediate = false;
        // This cannot fail: the only voter always wins.
        let _ = self.raw.campaign();
    }

    /// Campaigns now. It asks first even if `pre_vote` is off: a new term would depose a leader that the others can
    /// reach.
    pub fn campaign_with_pre_vote(&mut self) {
        if known_bugs::on(Bug::ForcesVotesAfterRefusal) {
            return self.raw.raft.campaign(raft::CAMPAIGN_TRANSFER);
        }
        let setting = std::mem::replace(&mut self.raw.raft.pre_vote, true);
        let _ = self.raw.campaign();
        self.raw.raft.pre_vote = setting;
    }

    /// Passes a pre-vote request to raft, and returns whether raft granted it.
    pub fn step_pre_vote(&mut self, request: Message) -> bool {
        let queued = self.raw.raft.msgs.len();
        self.step(request);
        self.raw.raft.msgs.get(queued).is_some_and(|reply| !reply.reject)
    }

    /// Ends this node's pre-vote campaign, if any. The election timer keeps running.
    pub fn withdraw_candidacy(&mut self) {
        if self.role() == StateRole::PreCandidate {
            let elapsed = self.raw.raft.election_elapsed;
            self.become_follower();
            self.raw.raft.election_elapsed = elapsed;
        }
    }

    /// Ends the leader's lease, so that this node grants votes. The election timer keeps running.
    pub fn forget_leader(&mut self) {
        self.raw.raft.leader_id = INVALID_ID;
    }

    /// Becomes a follower without a leader, in the same term.
    pub fn become_follower(&mut self) {
        let term = self.term();
        self.raw.raft.become_follower(term, INVALID_ID);
    }

    /// Gives up leadership without a new term: the others elect, and this node waits. This happens
    /// when the disk hangs (S4, hung disk) and on request.
    pub fn step_down(&mut self) {
        if self.is_leader() {
            self.become_follower();
            self.timer.restart();
        }
    }

    /// The target of the leadership transfer in progress.
    pub fn transferee(&self) -> Option<NodeId> {
        self.raw.raft.lead_transferee
    }

    pub fn transfer_leader(&mut self, target: NodeId) {
        self.raw.transfer_leader(target);
    }

    pub fn abort_transfer(&mut self) {
        self.raw.raft.abort_leader_transfer();
    }

    /// Tells the target of a transfer again to take over. The message may have been lost with a stream, or ignored
    /// while the target was writing. Once the target campaigns, copies are from an earlier term and have no effect.
    pub fn remind_transferee(&mut self) {
        let has_whole_log = |id: &NodeId| self.progress(*id).is_some_and(|it| it.matched == self.last_index());
        if let Some(target) = self.transferee().filter(has_whole_log) {
            self.raw.raft.send_timeout_now(target);
        }
    }

    /// The messages that the next Ready will contain.
    pub fn queued_messages(&self) -> &[Message] {
        &self.raw.raft.msgs
    }
}

/// Messages, proposals and snapshots.
impl Consensus {
    pub fn step(&mut self, message: Message) {
        // The only possible error is a response from an unknown sender, which can be ignored.
        let _ = self.raw.step(message);
    }

    /// Passes an append to raft with entry headers only, which is enough for it to place them in the log. If
    /// it accepts the entries, their payloads are stored separately.
    pub fn step_append(&mut self, IncomingMessage { head, entries }: IncomingMessage) {
        let Some((index, term)) = entries.last().map(|entry| (entry.index, entry.term)) else { return };
        self.step(Message { entries: payloads::headers_of(&entries), ..head });
        if self.raw.raft.raft_log.term(index).is_ok_and(|stored| stored == term) {
            self.payloads.add(entries);
        }
    }

    /// Appends entries as the leader, and returns them with their indexes and term. `None` if raft rejects them.
    pub fn propose(&mut self, mut entries: Vec<Entry>) -> Option<Vec<Entry>> {
        let last = self.last_index();
        let message = Message {
            msg_type: MessageType::MsgPropose as i32,
            from: self.raw.raft.id,
            entries: payloads::headers_of(&entries),
            ..Message::default()
        };
        if self.raw.raft.step(message).is_err() || self.last_index() != last.saturating_add(entries.len() as u64) {
            return None;
        }
        for (entry, index) in entries.iter_mut().zip(last.saturating_add(1)..) {
            (entry.index, entry.term) = (index, self.term());
        }
        Some(entries)
    }

    /// Keeps the entries that [`Self::propose`] has returned until they are written.
    pub fn keep_payloads(&mut self, entries: Vec<Entry>) {
        self.payloads.add(entries);
    }

    pub fn read_index(&mut self, context: Vec<u8>) {
        self.raw.read_index(context);
    }

    /// Answers a follower's ReadIndex request if the follower and this leader form a majority. Returns false
    /// if raft must ask the others.
    ///
    /// This is safe because no leader of a later term can have been elected before the follower sent the
    /// request. The follower addressed this node as its leader, so it was following this node in the current
    /// term or an earlier one (each durable before it was announced), and had not voted in a later term. Nor
    /// has this node voted in a later term. Another leader would have needed a majority, and every majority
    /// includes one of the two, even if its membership differs from ours by one change. So nothing was
    /// committed elsewhere.
    pub fn answer_read_index(&mut self, question: &Message) -> bool {
        let raft = &mut self.raw.raft;
        let (id, asker) = (raft.id, question.from);
        let enough =
            raft.prs().has_quorum(&[id, asker].into_iter().collect()) || known_bugs::on(Bug::AnswersWithoutMajority);
        if !enough || !raft.commit_to_current_term() {
            return false;
        }
        raft.msgs.push(Message {
            msg_type: MessageType::MsgReadIndexResp as i32,
            from: id,
            to: asker,
            term: raft.term,
            index: raft.raft_log.committed,
            entries: question.entries.clone(),
            ..Message::default()
        });
        true
    }

    /// Follows the sender of an append without looking at its entries.
    pub fn follow_sender(&mut self, append: &Message) {
        let Message { from, to, term, .. } = *append;
        self.step(Message { msg_type: MessageType::MsgHeartbeat as i32, from, to, term, ..Message::default() });
    }

    /// Tells the leader how far this node is, because it has offered a snapshot below the commit index. Raft ignores
    /// such a snapshot, and responds with its position.
    pub fn decline_old_snapshot(&mut self, index: u64) {
        let metadata = SnapshotMetadata { index, ..SnapshotMetadata::default() };
        self.step(Message {
            msg_type: MessageType::MsgSnapshot as i32,
            from: self.leader_id(),
            to: self.raw.raft.id,
            term: self.term(),
            snapshot: Some(Snapshot { metadata: Some(metadata), ..Snapshot::default() }),
            ..Message::default()
        });
    }

    /// The index of the snapshot that the next Ready will install.
    pub fn accepted_snapshot_index(&self) -> Option<u64> {
        Some(self.raw.raft.raft_log.unstable.snapshot.as_ref()?.metadata.as_ref()?.index)
    }

    /// Replaces the log with a snapshot, as if a leader had sent it. Returns whether raft accepted it.
    pub fn restore(&mut self, meta: &SnapshotMeta) -> bool {
        let metadata =
            SnapshotMetadata { index: meta.index, term: meta.term, conf_state: Some(meta.cluster.conf_state()) };
        self.raw.raft.restore(Snapshot { metadata: Some(metadata), ..Snapshot::default() })
    }

    /// The number of committed entries after `applied`. Indexes that a snapshot has replaced do not count, because a
    /// recovered log jumps over very many (S23, rebuilt clusters).
    pub fn committed_entries_after(&self, applied: u64) -> u64 {
        let replaced = self.raw.raft.raft_log.first_index().saturating_sub(1);
        self.commit_index().saturating_sub(applied.max(replaced))
    }

    /// Reports the result of a snapshot transfer, if this node still leads.
    pub fn report_snapshot(&mut self, peer: NodeId, status: SnapshotStatus) {
        if self.is_leader() {
            self.raw.report_snapshot(peer, status);
        }
    }

    /// Makes raft switch from streaming entries to probing.
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.raw.report_unreachable(peer);
    }

    /// Stops sending entries and snapshots to a peer, but not heartbeats. Raft does that while it waits for the result of
    /// a snapshot transfer. A late acknowledgement ends this state, so call this regularly.
    pub fn suspend_replication(&mut self, peer: NodeId) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(peer).filter(|it| it.state != ProgressState::Snapshot) {
            progress.become_snapshot(progress.matched);
        }
    }

    pub fn resume_replication(&mut self, peer: NodeId) {
        if self
            .progress(peer)
            .is_some_and(|it| it.state == ProgressState::Snapshot && it.pending_snapshot <= it.matched)
        {
            self.report_snapshot(peer, SnapshotStatus::Failure);
        }
    }

    /// If this response makes the leader resume replication to a peer, returns where the peer's log probably ends.
    pub fn resumes_after(&self, response: &Message) -> Option<u64> {
        let progress = self.progress(response.from).filter(|_| self.is_leader() && response.term == self.term())?;
        match (MessageType::from_i32(response.msg_type)?, progress.state) {
            (_, ProgressState::Snapshot) => None,
            (MessageType::MsgAppendResponse, _) if response.reject => Some(response.reject_hint.max(progress.matched)),
            (MessageType::MsgHeartbeatResponse, ProgressState::Probe) => Some(progress.next_idx.saturating_sub(1)),
            _ => None,
        }
    }

    /// Makes raft send a peer no entries, but a snapshot of at least this index. Raft asks for one if there is none.
    /// `None` withdraws the request.
    pub fn request_snapshot_for(&mut self, peer: NodeId, index: Option<u64>) {
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(peer) {
            progress.pending_request_snapshot = index.unwrap_or(raft::INVALID_INDEX);
        }
    }

    /// Whether raft has yet to send the snapshot of [`Self::request_snapshot_for`].
    pub fn waits_for_snapshot(&self, peer: NodeId) -> bool {
        self.is_leader() && self.progress(peer).is_some_and(|it| it.pending_request_snapshot != raft::INVALID_INDEX)
    }

    /// Sends a member what it lacks, without waiting for its next response.
    pub fn replicate_to(&mut self, peer: NodeId) {
        self.raw.raft.send_append(peer);
    }

    pub fn entries_fetched(&mut self, context: GetEntriesContext) {
        self.raw.on_entries_fetched(context);
    }
}

/// Raft's Ready, and its applied cursor.
impl Consensus {
    pub fn has_ready(&self) -> bool {
        self.raw.has_ready()
    }

    pub fn ready(&mut self) -> Ready {
        self.raw.ready()
    }

    /// Takes a Ready's new entries, with their payloads.
    pub fn take_entries(&mut self, ready: &mut Ready) -> Result<Vec<Entry>> {
        #[cfg_attr(not(feature = "known-bugs"), allow(unused_mut))]
        let mut entries = self.payloads.attach(ready.take_entries()).map_err(|index| {
            let text = format!(
                "the data of entry {index} was released before it was written, so the node has stopped; please \
                 report this"
            );
            Error::unknown(ErrorCode::Internal, text)
        })?;
        if known_bugs::on(Bug::KeepsConflictingSuffix) {
            known_bugs::keep_conflicting_suffix(self.log(), &mut entries);
        }
        Ok(entries)
    }

    /// Completes an append with the log's payloads, in messages of at most `max_bytes`.
    pub fn fill_append(&mut self, mut head: Message, max_bytes: u64) -> Vec<Append> {
        let headers = std::mem::take(&mut head.entries);
        let Some(slice) = self.log().slice(&headers) else {
            // The entries were overwritten or compacted after raft decided to send them. Tell raft, so that
            // it probes the peer again.
            self.not_sent(head.to, MessageType::MsgAppend);
            return Vec::new();
        };
        Append { head, slice }.split(max_bytes)
    }

    /// Notes a message that cannot be sent. Most are found while a Ready is processed, when raft must not be called.
    pub fn not_sent(&mut self, to: NodeId, kind: MessageType) {
        self.unsent.push((to, kind));
    }

    pub fn report_unsent(&mut self) {
        for (to, kind) in std::mem::take(&mut self.unsent) {
            if kind == MessageType::MsgSnapshot {
                self.raw.report_snapshot(to, SnapshotStatus::Failure);
            } else {
                self.raw.report_unreachable(to);
            }
        }
    }

    /// Ends the processing of a Ready, whose write may still be in flight.
    pub fn advance(&mut self, ready: Ready) {
        self.raw.advance_append_async(ready);
        self.report_unsent();
    }

    pub fn ready_persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// Drops the payloads that no Ready has asked for, unless another Ready is due.
    pub fn release_payloads(&mut self) {
        if !self.has_ready() {
            self.payloads.forget();
        }
    }

    pub fn apply_conf_change(&mut self, change: &ConfChangeV2) -> raft::Result<ConfState> {
        let conf = self.raw.apply_conf_change(change)?;
        self.log_mut().set_conf_state(conf.clone());
        Ok(conf)
    }

    pub fn applied_index(&self) -> u64 {
        self.raw.raft.raft_log.applied
    }

    pub fn advance_applied(&mut self, index: u64) {
        self.raw.advance_apply_to(index);
    }

    /// Implements [`Bug::CommitsEntriesOfOldTerms`].
    pub fn commit_too_much(&mut self) {
        let (majority, _) = self.raw.raft.mut_prs().maximal_committed_index();
        if majority > self.commit_index() && majority <= self.last_index() {
            self.raw.raft.raft_log.commit_to(majority);
        }
    }
}
