//! Processes raft's Ready: which messages are sent immediately, what is written, and which messages wait for
//! that write. `Core::written` continues when a write completes.
//!
//! Invariants:
//! - On a non-leader, a message waits for the write that it acknowledges (S1, persist before send).
//! - Heartbeat responses, pre-vote responses and ReadIndex requests of a durable term do not wait
//!   (S2, replies that need no sync).
//! - A Ready without a write waits for the write in flight, and the log cache is filled before raft
//!   drops its entries (S3, wait for the write in flight).

use std::sync::Arc;

use raft::eraftpb::{Message, MessageType};

use super::Core;
use crate::actions::{Outbound, PeerMessage};
use crate::known_bugs::{self, Bug};
use crate::peers::bootstrap;
use crate::replication::pending_writes::AfterWrite;
use crate::types::entry::Entry;
use crate::types::entry_context::{self, Context};
use crate::types::entry_kind::EntryKind;

impl Core {
    pub(super) fn handle_ready(&mut self) {
        let leads = self.consensus.is_leader();
        let mut ready = self.consensus.ready();
        let number = ready.number();
        let hard_state = self.consensus.hard_state();
        let new_vote = self.writes.changes_vote(&hard_state);
        let term_is_durable = self.writes.durable_term() == hard_state.term;
        let installed = (!ready.snapshot().is_empty()).then(|| self.install_snapshot(ready.snapshot())).flatten();
        let entries = match self.consensus.take_entries(&mut ready) {
            Ok(entries) => Arc::new(entries),
            Err(error) => return self.fail(error),
        };
        let replaces_entries = entries.first().is_some_and(|first| first.index <= self.consensus.log().last());
        if !entries.is_empty() {
            self.note_appended(&entries);
            // S3: the entries must be readable from memory before raft drops them.
            self.consensus.log_mut().append(Arc::clone(&entries));
            if known_bugs::on(Bug::MembersAtAppend) {
                for entry in entries.iter().filter(|e| entry_context::is_conf_change(e)) {
                    self.apply_own_entry(entry);
                }
            }
        }
        self.transfers.note_messages(ready.messages().iter().chain(ready.persisted_messages()));
        let mut after_write = Vec::new();
        for message in ready.take_messages() {
            // S1, persist before send: a leader's messages are sent immediately, provided that its term and
            // vote are durable. A single voter wins inside `campaign()`, before either is.
            if (new_vote || !term_is_durable) && !known_bugs::on(Bug::SendsBeforeItsTermIsDurable) {
                self.queue_message(&mut after_write, message);
            } else if leads {
                for message in
                    self.commit_coalescer.coalesce(&self.local, &self.consensus, message).into_iter().flatten()
                {
                    self.send_now(message);
                }
            } else {
                self.send_now(message);
            }
        }
        for message in ready.take_persisted_messages() {
            // S2, replies that need no sync: these are sent immediately, so that slow follower disks do
            // not depose the leader. A ReadIndex request promises nothing either, so reads never wait for a
            // write.
            let passes = matches!(
                MessageType::from_i32(message.msg_type),
                Some(
                    MessageType::MsgHeartbeatResponse
                        | MessageType::MsgRequestPreVoteResponse
                        | MessageType::MsgReadIndex
                )
            );
            let passes_by_mistake = known_bugs::on(Bug::AcknowledgesBeforeSync)
                || (known_bugs::on(Bug::VotesPassTheDisk)
                    && message.msg_type == MessageType::MsgRequestVoteResponse as i32);
            if (passes && term_is_durable && !leads && !new_vote) || passes_by_mistake {
                self.send_now(message);
            } else {
                self.queue_message(&mut after_write, message);
            }
        }
        self.consensus.log_mut().trim_fetched();
        let read_states = ready.take_read_states();
        let committed = ready.committed_entries().last().map(|e| e.index);
        let must_write = ready.must_sync() || installed.is_some();
        self.consensus.advance(ready);
        if must_write {
            let entries = (!entries.is_empty()).then_some(entries);
            let after = AfterWrite { ready: Some(number), messages: after_write, installed, replaces_entries };
            self.writes.write_ready(&self.local, &mut self.out, hard_state, entries, after);
        } else if known_bugs::on(Bug::ReadyWithoutWriteDoesNotWait) {
            self.out.messages.extend(after_write);
            self.consensus.ready_persisted(number);
        } else if let Some(after_write) = self.writes.send_after_last_write(number, after_write) {
            // Nothing is being written, so everything that this Ready relies on is durable.
            self.consensus.ready_persisted(number);
            self.out.messages.extend(after_write);
        }
        self.reads.rounds_confirmed(&self.local, &self.pipeline, &mut self.requests, &mut self.queries, read_states);
        if let Some(upto) = committed {
            self.apply_committed(upto);
        }
    }

    pub(super) fn send_now(&mut self, message: Message) {
        let mut now = Vec::new();
        self.queue_message(&mut now, message);
        self.out.messages.append(&mut now);
    }

    /// Converts a raft message to its outgoing form and queues it. Snapshots are sent separately.
    fn queue_message(&mut self, after_write: &mut Vec<Outbound>, mut message: Message) {
        let to = message.to;
        if message.msg_type == MessageType::MsgHeartbeat as i32 {
            // Raft neither sets nor reads this field of a heartbeat.
            message.index = self.prepare.open_transaction_index(&self.consensus);
        }
        if message.msg_type == MessageType::MsgTimeoutNow as i32 {
            self.transfers.mark_cause(&mut message);
        }
        if message.msg_type == MessageType::MsgSnapshot as i32 {
            self.snapshots.send_snapshot(&self.local, &mut self.consensus, &self.peers, &mut self.out, message);
        } else if message.msg_type == MessageType::MsgAppend as i32
            && self.peers.listens_to(&self.local, &self.consensus, to)
        {
            let appends = self.consensus.fill_append(message, self.local.config.max_size_per_msg);
            after_write.extend(appends.into_iter().map(|append| Outbound { to, body: PeerMessage::Append(append) }));
        } else if self.peers.listens_to(&self.local, &self.consensus, to) {
            after_write.push(Outbound { to, body: PeerMessage::Raft(message) });
        }
    }

    /// Processes entries that raft has just appended. Their timestamps and bootstrap data take effect
    /// immediately.
    fn note_appended(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.peers.overwritten_from(first.index);
            self.roll_calls.overwritten_from(first.index);
            self.program.overwritten_from(first.index);
        }
        if entries.last().is_some_and(|entry| entry.term == self.consensus.term()) {
            self.older_copies.settled();
        }
        let mut called = false;
        for entry in entries {
            if let Some(context) = Context::of(entry) {
                self.log_time.observe(context.time_us, self.local.now);
                self.prepare.note_entry(context.kind, entry.index);
                called |= context.kind == EntryKind::RollCall && self.roll_calls.appended(entry);
                if matches!(context.kind, EntryKind::SetVersion | EntryKind::Founding) {
                    self.program.note_named_version(&self.local, &self.peers, &mut self.out, entry);
                }
                if context.kind == EntryKind::Founding
                    && self.local.cluster.incarnation.is_empty()
                    && let Some(heard) = bootstrap::founding_of(entry)
                {
                    self.peers.note_founding(entry.index, heard);
                }
            }
        }
        if called {
            self.roll_calls.disconnect_older_copies(&self.local, &mut self.peers, &mut self.out);
        }
    }

    /// Records that all writes up to `number` are durable, and sends the messages that waited for them, in
    /// order (S3, wait for the write in flight).
    pub fn written(&mut self, number: u64) {
        while let Some(done) = self.writes.take_written(number) {
            if let Some(ready) = done.after.ready {
                self.consensus.ready_persisted(ready);
            }
            self.out.messages.extend(done.after.messages);
            if let Some(meta) = done.after.installed {
                self.snapshot_installed(meta);
            }
            if let Some((meta, compact_to)) = done.named {
                self.snapshot_named(meta, compact_to);
            }
        }
        self.writes.disk_responded(&mut self.out);
        self.disk.written();
    }

    /// Whether peers are waiting for entries that exceeded the last turn's quota. The messages from that turn
    /// should be sent first.
    pub fn owes_entries(&self) -> bool {
        self.local.failed.is_none() && self.consensus.log().quota().has_waiting()
    }

    /// Handles entries read from disk. The list is empty if the log no longer holds them.
    pub fn fetched(&mut self, id: u64, entries: Vec<Entry>) {
        if self.local.failed.is_none() {
            self.fetches.finish(&mut self.consensus, &mut self.pipeline, id, entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::ProgressState;
    use raft::eraftpb::Entry;

    use super::*;
    use crate::test_cores::{follower, leader, message};
    use crate::types::status::{Event, Role};

    /// Returns the kinds of the messages that are sent now, and the number of the newest write.
    fn polled(core: &mut Core) -> (Vec<MessageType>, Option<u64>) {
        let actions = core.poll();
        let kind = |message: &Outbound| match &message.body {
            PeerMessage::Raft(raft) => MessageType::from_i32(raft.msg_type).unwrap(),
            other => panic!("{other:?}"),
        };
        (actions.messages.iter().map(kind).collect(), actions.writes.last().map(|write| write.number))
    }

    #[test]
    fn s1_an_old_candidate_hears_of_a_term_once_that_is_on_the_disk() {
        use MessageType::{MsgHeartbeat, MsgHeartbeatResponse, MsgRequestVote, MsgRequestVoteResponse};
        let mut core = follower();
        polled(&mut core);
        let term = core.term() + 1;
        core.receive(2, message(MsgHeartbeat, 2, term));
        let (_, write) = polled(&mut core);
        core.receive(3, message(MsgRequestVote, 3, term - 1));
        assert_eq!(polled(&mut core), (vec![], None));
        core.written(write.unwrap());
        assert_eq!(polled(&mut core).0, [MsgHeartbeatResponse]);
        core.receive(3, message(MsgRequestVote, 3, term - 1));
        assert_eq!(polled(&mut core).0, [MsgRequestVoteResponse]);
    }

    #[test]
    fn raft_hears_of_what_could_not_leave_once_its_ready_is_done_with() {
        let mut core = leader(3, true);
        polled(&mut core);
        let state = |core: &Core, peer| core.consensus.progress(peer).unwrap().state;
        core.consensus.raft().mut_prs().get_mut(2).unwrap().become_replicate();
        core.consensus.raft().mut_prs().get_mut(3).unwrap().become_snapshot(1);
        // An append with an entry that the log no longer has, and a snapshot that a newer one has
        // replaced.
        let gone = Entry { term: 1, index: 900, ..Entry::default() };
        core.send_now(Message { to: 2, entries: vec![gone], ..message(MessageType::MsgAppend, 1, 3) });
        core.send_now(Message { to: 3, ..message(MessageType::MsgSnapshot, 1, 3) });
        assert_eq!([state(&core, 2), state(&core, 3)], [ProgressState::Replicate, ProgressState::Snapshot]);
        polled(&mut core);
        assert_eq!([state(&core, 2), state(&core, 3)], [ProgressState::Probe, ProgressState::Probe]);
    }

    /// A single voter wins immediately, and would otherwise lead with entries that a crash could lose.
    #[test]
    fn s4_nobody_campaigns_before_its_log_is_on_the_disk_or_while_that_hangs() {
        use MessageType::{MsgAppend, MsgHeartbeat};
        for entries in [vec![], vec![Entry { term: 4, index: 10, ..Entry::default() }]] {
            let mut core = follower();
            polled(&mut core);
            let (hangs, kind) = (entries.is_empty(), if entries.is_empty() { MsgHeartbeat } else { MsgAppend });
            core.receive(2, Message { index: 9, log_term: 2, entries, ..message(kind, 2, 4) });
            let write = polled(&mut core).1.unwrap();
            let ticks = |core: &mut Core| {
                for _ in 0..100 {
                    core.tick();
                }
                let actions = core.poll();
                let hung = actions.events.iter().filter(|event| matches!(event, Event::DiskHung { .. })).count();
                (core.status().role, hung)
            };
            if hangs {
                core.begin_turn(3_600_000_000, 1);
            }
            assert_eq!(ticks(&mut core), (Role::Follower, usize::from(hangs)), "told once, {hangs}");
            core.written(write);
            assert_eq!(ticks(&mut core), (Role::Candidate, 0), "{hangs}");
        }
    }

    #[test]
    fn s2_heartbeats_of_a_durable_term_pass_the_disk_and_nothing_else_does() {
        use MessageType::{MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse};
        let mut core = follower();
        polled(&mut core);
        let term = core.term() + 1;
        core.receive(2, message(MsgHeartbeat, 2, term));
        let (left, write) = polled(&mut core);
        assert!(left.is_empty(), "its term is not on the disk: {left:?}");
        core.receive(2, message(MsgHeartbeat, 2, term));
        assert_eq!(polled(&mut core), (vec![], None), "nor is it with the next one");
        core.written(write.unwrap());
        assert_eq!(polled(&mut core).0, [MsgHeartbeatResponse, MsgHeartbeatResponse]);

        let (index, log_term) = (core.consensus.last_index(), core.consensus.last_term());
        let entries = vec![Entry { term, index: index + 1, ..Entry::default() }];
        core.receive(2, Message { index, log_term, entries, ..message(MsgAppend, 2, term) });
        let (left, write) = polled(&mut core);
        assert!(left.is_empty(), "{left:?}");
        core.receive(2, message(MsgHeartbeat, 2, term));
        assert_eq!(polled(&mut core).0, [MsgHeartbeatResponse], "a slow disk topples nobody");
        core.written(write.unwrap());
        assert_eq!(polled(&mut core).0, [MsgAppendResponse]);
    }
}
