//! The core's share of applying committed entries, in order. Membership changes and internal entries take
//! effect here; commands are passed on to the state machine. Raft's applied cursor advances immediately,
//! because a slow state machine must not delay elections (S14 two applied cursors).

use prost::Message as _;

use super::Core;
use super::settings::after_founding;
use crate::compatibility::{entry_too_new, format_too_new};
use crate::known_bugs::{self, Bug};
use crate::library_format::format_of;
use crate::membership::change::{self, reserve_id_in};
use crate::requests::pending::RequestState;
use crate::requests::tickets::ticket;
use crate::types::cluster::{ClusterState, Member};
use crate::types::entry::Entry;
use crate::types::entry_context::{Context, conf_change_of, is_conf_change, is_too_new};
use crate::types::entry_kind::EntryKind;
use crate::types::error::{Committed, Error, ErrorCode};
use crate::types::request::Reply;

impl Core {
    pub(super) fn apply_committed(&mut self, upto: u64) {
        let from = self.local.core_applied.saturating_add(1);
        let mut ours: Vec<Entry> = Vec::new();
        let mut bytes = 0u64;
        let mut newest_time = self.local.time_us;
        let mut too_new = None;
        let mut unsupported = None;
        self.consensus.log().for_each(from, upto, |entry| {
            bytes = bytes.saturating_add(entry.data.len() as u64);
            if is_conf_change(entry) {
                if !known_bugs::on(Bug::MembersAtAppend) {
                    ours.push(entry.clone());
                }
            } else if let Some(context) = Context::of(entry) {
                newest_time = newest_time.max(context.time_us);
                if context.kind == EntryKind::SetFormat && !known_bugs::on(Bug::AppliesUnknownFormats) {
                    unsupported =
                        Some((entry.index, format_of(entry))).filter(|(_, new)| *new > self.local.config.format);
                }
                if !context.kind.is_of_machine()
                    || (context.kind == EntryKind::OpenSession && !self.local.cluster.sessions)
                {
                    ours.push(entry.clone());
                }
            } else if is_too_new(entry) {
                too_new = Some(entry.index);
            }
            too_new.is_none() && unsupported.is_none()
        });
        if let Some((index, format)) = unsupported {
            return self.fail(format_too_new(self.local.id, self.local.config.format, format).with_index(index));
        }
        if let Some(index) = too_new {
            return self.fail(entry_too_new(index));
        }
        self.local.time_us = newest_time;
        self.requests.bytes_committed(bytes);
        self.snapshots.grew(bytes);
        self.writes.note_applied(bytes);
        self.requests.settle_appended(&self.local, &self.consensus, &self.peers, upto);
        self.checks.note_committed(from, upto, &ours);
        for entry in ours {
            self.local.core_applied = entry.index;
            self.apply_own_entry(&entry);
        }
        self.local.core_applied = upto;
        self.consensus.advance_applied(upto);
        self.requests.check_goals(&self.local);
    }

    pub(crate) fn apply_own_entry(&mut self, entry: &Entry) {
        let context = Context::of(entry);
        let request = context
            .filter(|c| {
                c.origin.node == self.local.id && c.origin.start == self.local.start && c.origin.sequence != u64::MAX
            })
            .map(|c| c.origin.sequence);
        if is_conf_change(entry) {
            self.apply_membership(entry, request);
            return;
        }
        let (Some(Context { kind, .. }), index) = (context, entry.index) else { return };
        match kind {
            EntryKind::Founding => self.apply_founding(entry),
            EntryKind::RecordDirectory => {
                let Ok(Member { id, directory, .. }) = Member::decode(entry.data.as_ref()) else { return };
                let mut cluster = ClusterState::clone(&self.local.cluster);
                if let Some(member) = cluster.member_mut(id).filter(|member| member.directory.is_empty()) {
                    member.directory = directory;
                    self.set_cluster(index, cluster);
                }
            }
            EntryKind::RollCall => self.apply_roll_call(entry),
            EntryKind::SetFormat => self.apply_setting(kind, entry),
            EntryKind::Slice => self.checks.apply_slice(&self.local, &self.consensus, entry),
            EntryKind::CheckReport => {
                if let Some(record) = self.checks.apply_check_report(&self.local, entry) {
                    self.change_cluster(index, |cluster| cluster.checks = Some(Box::new(record)));
                    self.review_canary();
                }
            }
            EntryKind::OpenSession if !self.local.cluster.sessions => {
                self.change_cluster(index, |cluster| cluster.sessions = true);
            }
            EntryKind::ReserveId => {
                let addr = String::from_utf8_lossy(&entry.data).into_owned();
                let mut cluster = ClusterState::clone(&self.local.cluster);
                let id = reserve_id_in(&mut cluster, &addr);
                self.set_cluster(index, cluster);
                if let Some(request) = request {
                    let ticket = ticket(&self.local, &self.consensus, &self.peers, id, addr);
                    self.requests.complete(request, Ok(Reply::Ticket(ticket)));
                }
            }
            _ => {
                if let Some((result, request)) = self.apply_admin(kind, entry).zip(request) {
                    self.requests.complete(request, result);
                }
            }
        }
    }

    fn apply_membership(&mut self, entry: &Entry, request: Option<u64>) {
        // Changes are validated before they enter the log. A malformed one is ignored by every node.
        let Some(change) = conf_change_of(entry) else { return };
        match self.consensus.apply_conf_change(&change) {
            Ok(conf) => {
                self.change_cluster(entry.index, |cluster| change::apply(cluster, &change, &conf));
                if let Some(request) = request {
                    self.requests.await_goals(request, entry.index, Some(RequestState::AwaitingEffect));
                }
                let votes = self.local.cluster.is_voter(self.local.id)
                    || self.local.cluster.voters_outgoing.contains(&self.local.id);
                if self.consensus.is_leader() && (!votes || self.writes.must_step_down_for_disk(&self.consensus)) {
                    self.consensus.step_down();
                }
            }
            Err(refused) => {
                if let Some(request) = request {
                    let error = Error::new(
                        ErrorCode::Membership,
                        Committed::Yes,
                        format!("raft rejected the change: {refused}; the membership is unchanged"),
                    );
                    self.requests.complete(request, Err(error));
                }
            }
        }
    }

    fn apply_founding(&mut self, entry: &Entry) {
        let Some(cluster) = after_founding(&self.local.cluster, entry) else { return };
        let Some(incarnation) = cluster.incarnation() else { return };
        self.set_cluster(entry.index, cluster);
        self.adopt(incarnation);
    }

    fn apply_roll_call(&mut self, entry: &Entry) {
        let calls = self.roll_calls.applied(entry);
        self.change_cluster(entry.index, |cluster| cluster.call(&calls));
        let names_us = calls.iter().any(|call| (call.id, call.start) == (self.local.id, self.local.start));
        if names_us && self.local.identity.past.forget_oldest() {
            // The same write stores a commit index at or above this entry, as requested by `set_cluster`.
            // Otherwise, earlier roll calls could refer to starts that are dropped here.
            self.writes.extra().identity = Some(self.local.identity.clone());
        }
        self.out.hello_changed = true;
    }
}

#[cfg(test)]
mod tests {
    use prost_raft::Message as _;
    use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType, Message, MessageType};

    use super::*;
    use crate::test_cores::{command, follower, log, lone_leader, message, options, snapshot};
    use crate::types::machine::{MachineAnswer, MachineRequest};
    use crate::types::request::Request;
    use crate::{CoreOptions, IncomingMessage};

    /// Returns a command at this index, of a kind that only a later release could know.
    fn newer(index: u64) -> Entry {
        let mut entry = command(index);
        let context: Vec<u8> =
            entry.context.iter().enumerate().map(|(at, byte)| if at == 1 { 99 } else { *byte }).collect();
        entry.context = crate::types::entry::EntryContext::from(context.as_slice());
        entry
    }

    /// A sole voter remains the leader when its disk hangs (S4 hung disk). That changes once there is another
    /// voter, whose disk may work.
    #[test]
    fn who_leads_with_a_hung_disk_makes_way_once_another_votes() {
        let mut core = lone_leader();
        core.propose(vec![(1, "waits".into())], None);
        core.poll();
        core.begin_turn(core.local.now + 60_000_000, 0);
        core.tick();
        assert!(core.is_leader());
        core.submit(2, Request::Read, None);
        assert!(core.poll().completions.is_empty(), "it waits for the disk as well");
        let change = ConfChangeV2 {
            changes: vec![ConfChangeSingle { change_type: ConfChangeType::AddNode as i32, node_id: 2 }],
            ..ConfChangeV2::default()
        };
        let entry_type = EntryType::EntryConfChangeV2 as i32;
        let entry = Entry { entry_type, data: change.encode_to_vec().into(), ..command(core.local.core_applied + 1) };
        core.apply_membership(&entry, None);
        assert!(!core.is_leader());
    }

    #[test]
    fn an_entry_of_a_newer_version_stops_a_node_that_cannot_apply_it() {
        let mut core = follower();
        let entries = vec![Entry { term: 3, ..command(10) }, Entry { term: 3, ..newer(11) }];
        let head = Message { index: 9, log_term: 2, commit: 11, ..message(MessageType::MsgAppend, 2, 3) };
        core.receive(2, IncomingMessage { head, entries });
        let write = core.poll().writes.last().map(|write| write.number);
        core.written(write.unwrap());
        let stop = core.poll().stop.unwrap().unwrap_err();
        assert_eq!((stop.code, stop.index, core.local.core_applied), (ErrorCode::FormatTooNew, Some(11), 9));
    }

    /// The membership is stored as of an index after the newer release's entry, and the state machine starts
    /// before that entry.
    #[test]
    fn nor_does_an_older_version_replay_what_a_newer_one_had_applied() {
        let cluster = ClusterState::founding(&crate::test_cores::founders());
        let log = log(Some(snapshot(10, 2, &cluster)), (20, cluster), 20);
        let mut core = Core::new(CoreOptions { ..options(log) }).unwrap();
        let restore = core.poll().machine.into_iter().find_map(|request| match request {
            MachineRequest::Restore { id, .. } => Some(id),
            _ => None,
        });
        core.machine_answer(MachineAnswer::Restored { id: restore.unwrap() });
        let fetch = core.poll().fetches.first().copied().unwrap();
        core.fetched(
            fetch.id,
            (11..=20).map(|index| if index == 15 { newer(index) } else { command(index) }).collect(),
        );
        let actions = core.poll();
        assert_eq!(actions.stop.unwrap().unwrap_err().index, Some(15));
        assert!(actions.machine.is_empty());
    }
}
