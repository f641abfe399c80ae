//! Passes messages between the core and other nodes.
//!
//! This module chooses the lane for each message, and reports lost connections and unsent messages to the core. The
//! transport owns the sockets.

use std::collections::{BTreeMap, HashSet};

use prost_raft::Message as _;
use raft::eraftpb::Message;
use tokio::sync::oneshot;

use super::{Driver, Feedback};
use crate::cluster::{ClusterState, NodeId};
use crate::core::{Append, EntrySlice, Outbound, PeerMessage, Screening, SnapshotSend};
use crate::error::{Error, ErrorCode};
use crate::log::SnapshotMeta;
use crate::node::chunks::ChunkJob;
use crate::node::inbox::Input;
use crate::node::threads::Work;
use crate::request::{FIRST_INTERNAL_TOKEN, Token};
use crate::snapshots::wire_header;
use crate::transport::{
    Encoded, Incoming, Lane, Outgoing, OutgoingKind, Permit, Unreachable, decode_message, encode_entries,
};
use crate::wire::{Hello, Item, ItemBody, SnapshotHeader, Verdict, Welcome};

/// Whether another voter is connected that could become leader. If a whole cluster closes at once,
/// its last node need not wait for a successor.
pub(super) fn may_succeed(cluster: &ClusterState, own: NodeId, lanes: &BTreeMap<NodeId, Vec<Lane>>) -> bool {
    lanes.iter().any(|(peer, up)| *peer != own && !up.is_empty() && cluster.is_voter(*peer))
}

/// Groups the messages by peer and lane, in order: one frame for each pair.
pub(super) fn by_lane(messages: Vec<Outbound>) -> BTreeMap<(NodeId, Lane), Vec<Outgoing>> {
    let mut lanes: BTreeMap<(NodeId, Lane), Vec<Outgoing>> = BTreeMap::new();
    // Most entries go to several peers, so each slice of the log is encoded only once.
    let mut encoded: Vec<(EntrySlice, Encoded)> = Vec::new();
    for Outbound { to, body } in messages {
        let (lane, item) = match body {
            PeerMessage::Raft(message) => (Lane::Control, Outgoing::raft(&message, Encoded::new())),
            // An append without entries takes this lane too: it must not overtake one with entries.
            PeerMessage::Append(Append { head, slice }) => {
                let known = encoded.iter().find(|(other, _)| other.is_same(&slice)).map(|(_, pieces)| pieces.clone());
                let entries = known.unwrap_or_else(|| {
                    let pieces = encode_entries(slice.iter());
                    encoded.push((slice, pieces.clone()));
                    pieces
                });
                (Lane::Bulk, Outgoing::raft(&head, entries))
            }
            PeerMessage::Forward(forward) => (Lane::Bulk, ItemBody::Forward(forward).into()),
            // These can be large or many.
            PeerMessage::ForwardAnswer(answer) if answer.sequence.is_some() => {
                (Lane::Bulk, ItemBody::ForwardAnswer(answer).into())
            }
            PeerMessage::ForwardAnswer(answer) => (Lane::Control, ItemBody::ForwardAnswer(answer).into()),
            PeerMessage::DigestReport(report) => (Lane::Control, ItemBody::DigestReport(report).into()),
            PeerMessage::DigestAnswer(answer) => (Lane::Control, ItemBody::DigestAnswer(answer).into()),
            PeerMessage::SliceDigest(digest) => (Lane::Bulk, ItemBody::SliceDigest(digest).into()),
            PeerMessage::RepairNotice(notice) => (Lane::Control, ItemBody::RepairNotice(notice).into()),
            PeerMessage::MemberReport(report) => (Lane::Control, ItemBody::MemberReport(report).into()),
            PeerMessage::DiskReport(report) => (Lane::Control, ItemBody::DiskReport(report).into()),
        };
        lanes.entry((to, lane)).or_default().push(item);
    }
    lanes
}

/// Whether the stream of a handshake is still open.
fn is_awaited(handshake: &Incoming) -> bool {
    match handshake {
        Incoming::Hello { answer, .. } => !answer.is_closed(),
        Incoming::Welcomed { answer, .. } => !answer.is_closed(),
        _ => false,
    }
}

impl Driver {
    pub(super) fn receive(&mut self, incoming: Incoming, permits: &mut Vec<Permit>) {
        if self.awaits_probe(&incoming) {
            self.unscreened.push(incoming);
            return;
        }
        match incoming {
            Incoming::Frame { from, items, bytes, permit, .. } => {
                self.core.is_over_budget = permit.exceeds_total();
                permits.push(permit);
                for item in items {
                    self.item(from, item, bytes);
                }
            }
            Incoming::Hello { hello, answer } => self.receive_hello(hello, answer),
            Incoming::Welcomed { peer, welcome, answer } => {
                let go_on = self.core.receive_welcome(peer, &welcome);
                let _ = answer.send(go_on);
            }
            Incoming::Probed { probe, answer } => {
                self.core.probed(&probe, answer.as_ref());
                self.status_due = true;
                for handshake in std::mem::take(&mut self.unscreened).into_iter().filter(is_awaited) {
                    self.receive(handshake, permits);
                }
            }
            Incoming::Connected { peer, lane } => {
                let lanes = self.lanes.entry(peer).or_default();
                if !lanes.contains(&lane) {
                    lanes.push(lane);
                }
                let both = lanes.len() == Lane::ALL.len();
                self.distrust.remove(&peer);
                self.core.connection_errors.remove(&peer);
                self.core.connected(peer, both);
                self.status_due = true;
                self.log(slog::Level::Debug, "transport", || format!("the lane {lane:?} to node {peer} is up"));
            }
            Incoming::Disconnected { peer, lane, reason } => {
                self.lanes.entry(peer).or_default().retain(|l| *l != lane);
                self.core.connected(peer, false);
                self.status_due = true;
                // `outages` logs the message for operators.
                self.log(slog::Level::Debug, "transport", || {
                    format!("the lane {lane:?} to node {peer} is down: {reason}")
                });
            }
            Incoming::DialFailed { peer, lane, why } => {
                self.note_connection_error(peer, &why);
                // A certificate error will not fix itself, so log a warning, but only when the reason changes.
                let news = why.code == ErrorCode::Tls && self.distrust.get(&peer) != Some(&why.reason);
                let level = if news { slog::Level::Warning } else { slog::Level::Debug };
                self.log(level, "transport", || format!("cannot reach node {peer} ({lane:?}): {}", why.reason));
                if news {
                    self.distrust.insert(peer, why.reason);
                }
            }
            Incoming::CertificateExpiry { expires, renewal_due, path } => {
                (self.core.certificate_expires, self.core.certificate_renewal_due) = (expires, renewal_due);
                self.core.certificate_path = path;
                self.status_due = true;
            }
            Incoming::Refused { peer } => {
                if self.core.positions().leader == peer {
                    self.log(slog::Level::Info, "raft", || {
                        format!("the leader, node {peer}, has closed its connections and refuses new ones")
                    });
                }
                self.core.connection_refused(peer);
            }
            Incoming::Log { level, message } => self.log(level, "transport", || message),
            Incoming::Task { name, outcome } => self.tasks.report(name, outcome),
            Incoming::NotSent { to, items, .. } => self.not_sent(to, items),
            Incoming::SnapshotHeader { from, header, answer } => {
                let _ = answer.send(self.core.accepts_transfer(
                    from,
                    (header.index, header.size),
                    header.cluster.as_ref(),
                    header.purpose,
                ));
            }
            Incoming::SnapshotReceived { from, header, raft_message } => {
                self.snapshot_received(from, header, &raft_message)
            }
            Incoming::SnapshotIntakeFailed { from, index, error } => {
                self.snapshot_not_stored(index, &error);
                self.log(slog::Level::Warning, "storage", || {
                    format!("snapshot {index} from node {from} was not stored: {}", error.message)
                });
            }
            Incoming::SnapshotSent { to, index, result } => {
                if let Err(reason) = &result {
                    self.log(slog::Level::Warning, "transport", || {
                        format!("snapshot {index} did not reach node {to}: {reason}")
                    });
                }
                self.core.snapshot_sent(to, result.is_ok());
                self.tasks.transfer_ended(to, index, result.err());
            }
            Incoming::Backup(request) => self.backups.add(&mut self.core, request),
            Incoming::ReadLog(request) => {
                self.keep_log_for_archivers();
                if let Some(job) = ChunkJob::new(&self.core, &self.options.config, request) {
                    let _ = self.threads.work.send(Work::Chunk(Box::new(job)));
                }
            }
            Incoming::OverloadTimeouts(count) => self.core.note_overload_timeouts(count.into()),
            Incoming::ClientClosed(end) => self.closed_clients.push(end.receive()),
            Incoming::Call { client, request, timeout, answer } => {
                if request.proposed().is_some_and(|command| self.options.config.is_reserved(command)) {
                    let text = "this command is reserved for cluster members, and clients cannot propose it; use the public commands of the state machine";
                    let _ = answer.send(Err(Error::not_done(ErrorCode::InvalidArgument, text).lasting()));
                    return;
                }
                let token = self.next_token;
                self.next_token = self.next_token.wrapping_add(1).max(FIRST_INTERNAL_TOKEN);
                self.waiters.insert(token, answer);
                let timeout = self.timeout(timeout, self.default_timeout(&request));
                self.core.submit_for(&client, token, request, timeout);
            }
        }
    }

    /// Whether this is a handshake that must wait for a probe. Starts the probe if necessary.
    fn awaits_probe(&mut self, incoming: &Incoming) -> bool {
        let (Incoming::Hello { hello, .. } | Incoming::Welcomed { welcome: Welcome { hello: Some(hello), .. }, .. }) =
            incoming
        else {
            return false;
        };
        match self.core.screen(hello) {
            Screening::Ready => false,
            Screening::Wait => true,
            Screening::Probe(probe) => {
                self.transport.probe(probe);
                true
            }
        }
    }

    /// Keeps the reason of a failed attempt for the status, unless the peer is merely stopped or has answered.
    fn note_connection_error(&mut self, peer: NodeId, why: &Unreachable) {
        let is_member = self.core.cluster().member(peer).is_some();
        if why.refused || why.code == ErrorCode::Membership || !is_member {
            self.core.connection_errors.remove(&peer);
        } else if why.code != ErrorCode::Closed {
            self.core.connection_errors.insert(peer, why.reason.clone());
        }
    }

    /// Answers a peer's `Hello`. If this node only needs to record the peer's start in its log first, the reply is
    /// deferred until then, so that the peer does not have to reconnect.
    fn receive_hello(&mut self, hello: Hello, answer: oneshot::Sender<Welcome>) {
        let welcome = self.core.receive_hello(&hello);
        if welcome.verdict == i32::from(Verdict::Later) && self.core.is_to_be_called(&hello) {
            self.uncalled.push((hello, answer));
        } else {
            // The peer may have hung up already.
            let _ = answer.send(welcome);
        }
    }

    /// Retries the deferred handshakes. The log may have recorded those starts by now, or the leader may have
    /// changed.
    pub(super) fn answer_greetings(&mut self) {
        for (hello, answer) in std::mem::take(&mut self.uncalled) {
            if !answer.is_closed() {
                self.receive_hello(hello, answer);
            }
        }
    }

    /// Drops requests from clients that have disconnected. Without a deadline, they would never be removed.
    pub(super) fn forget_abandoned(&mut self) {
        let gone = self.take_abandoned();
        if !gone.is_empty() {
            self.core.forget_calls(&gone);
        }
    }

    /// Does that before the next tick if a closed client may have left waiting commands (S39, admission).
    pub(super) fn forget_closed_clients(&mut self) {
        let clients = std::mem::take(&mut self.closed_clients);
        if !clients.is_empty() && self.core.has_waiting_commands() {
            let gone = self.take_abandoned();
            self.core.forget_clients(&clients, &gone);
        }
    }

    fn take_abandoned(&mut self) -> HashSet<Token> {
        let closed = self.waiters.iter().filter(|(_, answer)| answer.is_closed());
        let gone: HashSet<Token> = closed.map(|(token, _)| *token).collect();
        for token in &gone {
            self.waiters.remove(token);
        }
        gone
    }

    /// Passes one item of a frame to the core. `frame` is the size of that frame in bytes.
    fn item(&mut self, from: NodeId, item: Item, frame: usize) {
        match item.body {
            Some(ItemBody::Raft(bytes)) => match decode_message(&bytes, frame) {
                Ok(message) => self.core.receive(from, message),
                Err(error) => {
                    self.log(slog::Level::Warning, "transport", || {
                        format!("a message from node {from} cannot be read: {}", error.message())
                    });
                }
            },
            Some(ItemBody::Forward(forward)) => self.core.receive_forward(from, forward),
            Some(ItemBody::ForwardAnswer(answer)) => self.core.receive_forward_answer(from, answer),
            Some(ItemBody::DigestReport(report)) => self.core.receive_digest_report(from, &report),
            Some(ItemBody::DigestAnswer(answer)) => self.core.receive_digest_answer(from, &answer),
            Some(ItemBody::SliceDigest(digest)) => self.core.receive_slice_digest(from, &digest),
            Some(ItemBody::RepairNotice(notice)) => self.core.receive_repair_notice(from, notice),
            Some(ItemBody::DiskReport(report)) => self.core.disk.receive_report(from, report),
            Some(ItemBody::MemberReport(report)) => self.core.receive_report(from, report),
            // This item is of a kind that only newer versions know. It is ignored.
            None => {}
        }
    }

    fn snapshot_received(&mut self, from: NodeId, header: SnapshotHeader, raft_message: &[u8]) {
        let Ok(message) = Message::decode(raft_message) else { return };
        let Some(cluster) = header.cluster else { return };
        let SnapshotHeader { index, term, size, sessions, crc, has_file, result_digest, purpose, .. } = header;
        let meta = SnapshotMeta { index, term, cluster, size, sessions, crc, has_file, result_digest };
        match self.shared.files.sessions(&meta) {
            Ok(sessions) if purpose.is_some_and(|purpose| purpose.requested) => {
                self.core.receive_repair_snapshot(from, meta, &sessions)
            }
            Ok(sessions) => self.core.receive_snapshot(from, message, meta, &sessions),
            Err(error) => self.log(slog::Level::Warning, "storage", || {
                format!("snapshot {index} from node {from} was rejected: {}", error.message)
            }),
        }
    }

    fn not_sent(&mut self, to: NodeId, items: Vec<Outgoing>) {
        let mut appends = false;
        for item in items {
            match item.what() {
                OutgoingKind::Forward(number) => self.feedback.push(Feedback::ForwardNotSent(number)),
                OutgoingKind::Raft => appends = true,
                OutgoingKind::Other => {}
            }
        }
        if appends {
            self.feedback.push(Feedback::Unreachable(to));
        }
    }

    pub(super) fn post(&mut self, messages: Vec<Outbound>) {
        for ((to, lane), items) in by_lane(messages) {
            if let Err(back) = self.transport.send(to, lane, items) {
                self.not_sent(to, back);
            }
        }
    }

    pub(super) fn send_snapshot(&mut self, send: SnapshotSend) {
        let meta = &send.meta;
        let header = SnapshotHeader { purpose: send.purpose, ..wire_header(meta) };
        match self.shared.files.source(meta, self.snapshot_damaged(meta.index)) {
            Ok(source) => self.transport.send_snapshot(send.to, header, send.message.encode_to_vec(), source),
            Err(error) if error.code == ErrorCode::CorruptData => {
                self.snapshot_lost(meta.index, error);
                self.feedback.push(Feedback::SnapshotNotSent(send.to));
            }
            Err(error) => {
                self.log(slog::Level::Error, "storage", || error.message.clone());
                self.feedback.push(Feedback::SnapshotNotSent(send.to));
                self.tasks.transfer_ended(send.to, meta.index, Some(error.message));
            }
        }
    }

    /// Returns a function that tells the driver of damage in the file of the snapshot at `index`.
    pub(super) fn snapshot_damaged(&self, index: u64) -> impl Fn(Error) + Send + Sync + 'static + use<> {
        let inbox = self.inbox.clone();
        move |error| {
            // A node that has ended needs no snapshot, so a failed send does not matter.
            let _ = inbox.send(Input::SnapshotDamaged { index, error });
        }
    }

    /// Gives the transport this node's `Hello` (the first message of a stream), and the members' directory ids as
    /// recorded in the log.
    pub(super) fn set_hello(&mut self) {
        let recorded: BTreeMap<NodeId, Vec<u8>> = self
            .core
            .cluster()
            .members()
            .iter()
            .filter(|m| !m.directory.is_empty())
            .map(|m| (m.id, m.directory.clone()))
            .collect();
        let mut hello = self.core.hello(0);
        if let Some(history) = &mut hello.history {
            history.aged = true;
        }
        self.transport.set_hello(hello, recorded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_is_another_voter_that_is_connected() {
        let members = (1..=3).map(|id| (id, format!("h:{id}"))).collect();
        let cluster = ClusterState::founding(&members);
        let both = Lane::ALL.to_vec();
        for (lanes, found) in [
            (vec![], false),
            (vec![(2, vec![]), (3, vec![])], false), // both have closed already
            (vec![(2, vec![]), (3, vec![Lane::Control])], true), // one lane is enough to hand over
            (vec![(2, both.clone())], true),
            (vec![(1, both.clone())], false), // the node itself
            (vec![(9, both)], false),         // no member
        ] {
            let lanes = lanes.into_iter().collect();
            assert_eq!(may_succeed(&cluster, 1, &lanes), found, "{lanes:?}");
        }
    }
}
