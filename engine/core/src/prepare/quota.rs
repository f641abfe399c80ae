//! The state quota (S28, state quota): its value, the entry that sets it, and the estimate of how much the commands in
//! flight will add to the state.

use std::collections::VecDeque;

use super::{PrepareStep, has_prepare_format};
use crate::apply::pipeline::ApplyPipeline;
use crate::local::Local;
use crate::own_entries::Planned;
use crate::peers::table::{AnnouncedQuota, PeerTable};
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::prepare::PrepareMode;
use crate::types::rejection::Rejection;

/// The estimated bytes of state for each byte of a command, and for the command itself.
const STATE_BYTES_PER_BYTE: u64 = 8;
const STATE_BYTES_PER_COMMAND: u64 = 256;
/// The number of commands that a new leader lets into the log before it has seen what they add to the state.
const FIRST_BURST_COMMANDS: u64 = 16;

/// The commands that this leader has appended and not applied, and the growth that recent ones have caused.
#[derive(Default)]
pub(super) struct Growth {
    /// The last index, the count and the bytes of each append.
    appends: VecDeque<(u64, u64, u64)>,
    count: u64,
    bytes: u64,
    /// The bytes by which the state has grown since an append was last applied.
    grown: u64,
    /// The observed growth per command. It rises immediately, and halves with each smaller observation.
    per_command: Option<u64>,
}

impl Growth {
    pub fn appended(&mut self, last: u64, entries: &[Entry]) {
        let (count, bytes) = (entries.len() as u64, entries.iter().map(|entry| entry.data.len() as u64).sum());
        self.appends.push_back((last, count, bytes));
        self.count = self.count.saturating_add(count);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub fn grew(&mut self, bytes: u64) {
        if self.count > 0 {
            self.grown = self.grown.saturating_add(bytes);
        }
    }

    pub fn applied(&mut self, index: u64, quota: Option<u64>) {
        let before = self.count;
        while let Some((_, count, bytes)) = self.appends.front().copied().filter(|(last, ..)| *last <= index) {
            self.appends.pop_front();
            self.count = self.count.saturating_sub(count);
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        self.per_command = self.per_command.or(quota.map(|quota| quota / FIRST_BURST_COMMANDS));
        if let Some(observed) = self.grown.checked_div(before.saturating_sub(self.count)) {
            self.per_command = self.per_command.map(|earlier| observed.max(earlier / 2));
            self.grown = 0;
        }
    }

    /// The bytes of state that this many commands, of this total size, may add.
    pub fn estimate(&self, count: u64, bytes: u64) -> u64 {
        let per_command = self.per_command.unwrap_or(u64::MAX).saturating_add(STATE_BYTES_PER_COMMAND);
        count.saturating_mul(per_command).saturating_add(bytes.saturating_mul(STATE_BYTES_PER_BYTE))
    }
}

/// A quota, and whether it rejects commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quota {
    pub bytes: u64,
    pub enforced: bool,
}

/// The cluster's quota, as far as this node has heard from the members.
pub(crate) fn quota(local: &Local, peers: &PeerTable) -> Option<Quota> {
    if local.cluster.state_quota > 0 {
        return Some(Quota { bytes: local.cluster.state_quota, enforced: true });
    }
    let own = member_quota(local, local.id, AnnouncedQuota::of(local));
    let members = local.cluster.members().iter();
    let others = members.filter_map(|member| Some(member_quota(local, member.id, peers.info(member.id)?.quota)));
    others.chain([own]).filter(|quota| quota.bytes > 0).min_by_key(|quota| (!quota.enforced, quota.bytes))
}

/// The cluster does not depend on a learner, so a learner's default must not stop its writes.
fn member_quota(local: &Local, id: NodeId, announced: AnnouncedQuota) -> Quota {
    let enforces_derived = local.config.enforce_derived_quotas && local.cluster.is_voter(id);
    Quota { bytes: announced.bytes, enforced: announced.enforced || (announced.derived && enforces_derived) }
}

pub(crate) fn enforced_quota(local: &Local, peers: &PeerTable) -> Option<u64> {
    let can_enforce = local.config.prepare != PrepareMode::Never && has_prepare_format(local);
    quota(local, peers).filter(|quota| quota.enforced && can_enforce).map(|quota| quota.bytes)
}

/// The bytes by which the state may still grow. `None` if no quota is enforced.
pub(super) fn quota_room(local: &Local, peers: &PeerTable, pipeline: &ApplyPipeline) -> Option<u64> {
    Some(enforced_quota(local, peers)?.saturating_sub(pipeline.state_size.unwrap_or(0)))
}

pub(super) fn quota_exceeded(local: &Local, peers: &PeerTable, pipeline: &ApplyPipeline) -> Rejection {
    let (size, quota) = (pipeline.state_size.unwrap_or(0), quota(local, peers).map_or(0, |quota| quota.bytes));
    let text = format!(
        "the state has {size} bytes and has reached its quota of {quota} bytes, so only commands that free space are accepted; \
         delete data or raise the state quota with `raftify_cli quota set ADDR SIZE`"
    );
    Rejection::new(ErrorCode::QuotaExceeded, &text)
}

impl PrepareStep {
    /// Whether the unapplied commands and these further ones might not fit into the quota.
    pub(super) fn may_pass_quota(
        &self,
        local: &Local,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        count: u64,
        bytes: u64,
    ) -> bool {
        let Some(room) = quota_room(local, peers, pipeline) else {
            // The quota takes effect with the format.
            return self.awaits_format(local) && quota(local, peers).is_some_and(|quota| quota.enforced);
        };
        self.may_fill(pipeline, room, count, bytes)
    }

    /// Whether the unapplied commands and these further ones might add `room` bytes to the state.
    pub(super) fn may_fill(&self, pipeline: &ApplyPipeline, room: u64, count: u64, bytes: u64) -> bool {
        let growth = &self.growth;
        pipeline.applied_index() < self.inherited
            || growth.estimate(count.saturating_add(growth.count), bytes.saturating_add(growth.bytes)) >= room
    }

    /// Plans the entry that sets the cluster's quota. 0 returns to the members' own settings.
    pub(crate) fn plan_quota(&self, local: &Local, bytes: u64) -> Result<Planned> {
        let refuse = |text: &str| Err(Error::not_done(ErrorCode::InvalidArgument, text).lasting());
        if local.config.prepare == PrepareMode::Never {
            return refuse("a state quota needs a state machine with state_size and frees_space methods");
        }
        if self.awaits_format(local) {
            return Ok(Planned::Later);
        }
        if !has_prepare_format(local) {
            return refuse(
                "a state quota needs library format 2; upgrade every member, and wait until all are connected",
            );
        }
        Ok(Planned::Entry(bytes.to_le_bytes().to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PREPARE_FORMAT;
    use crate::test_cores::{follower, leader_hello, lone_leader, welcome};
    use crate::types::machine::{MachineAnswer, MachineRequest};
    use crate::types::prepare::PrepareVerdict;
    use crate::types::request::Request;
    use crate::types::wire::Hello;

    /// Proposes commands of these sizes, one at a time, to a state machine that rejects whatever it is asked about.
    /// Returns the sizes of the applied ones.
    fn applied_sizes(setting: &str, value: &str, sizes: &[usize]) -> Vec<usize> {
        let mut core = lone_leader();
        (core.local.config.prepare, core.local.config.format) = (PrepareMode::Quota, PREPARE_FORMAT);
        core.local.config.activate_format = true;
        core.local.config.change(setting, value).unwrap();
        let (mut applied, mut errors) = (Vec::new(), Vec::new());
        for (token, size) in (1..).zip([None].into_iter().chain(sizes.iter().map(Some))) {
            if let Some(size) = size {
                core.submit(token, Request::Propose(vec![1; *size].into()), None);
            }
            for _ in 0..20 {
                let actions = core.poll();
                errors.extend(actions.completions.into_iter().filter_map(|completion| completion.result.err()));
                actions.writes.iter().for_each(|write| core.written(write.number));
                for request in actions.machine {
                    core.machine_answer(match request {
                        MachineRequest::Prepare(batch) => {
                            let verdicts = vec![PrepareVerdict::OverQuota("no room".into()); batch.proposals.len()];
                            MachineAnswer::Prepared { id: batch.id, verdicts, in_transaction: false }
                        }
                        MachineRequest::Apply(batch) => {
                            applied.extend(batch.commands().map(|(_, data)| data.len()));
                            MachineAnswer::Applied { id: batch.id, outcomes: Vec::new() }
                        }
                        _ => continue,
                    });
                }
            }
        }
        assert_eq!(errors.len() + applied.len(), sizes.len());
        assert!(errors.iter().all(|error| error.code == ErrorCode::QuotaExceeded && error.message == "no room"));
        applied
    }

    #[test]
    fn s28_a_derived_quota_is_enforced_for_a_voter_once_the_state_machine_asks_for_it() {
        let mut core = follower();
        (core.local.config.state_quota, core.local.config.state_quota_is_derived) = (900, true);
        let hello = Hello { state_quota: 500, state_quota_is_derived: true, ..leader_hello(20) };
        let peer = hello.node_id;
        welcome(&mut core, hello);
        assert_eq!(quota(&core.local, &core.peers), Some(Quota { bytes: 500, enforced: false }));

        core.local.config.change("enforce_derived_quotas", "true").unwrap();
        assert_eq!(quota(&core.local, &core.peers), Some(Quota { bytes: 500, enforced: true }));

        let cluster = std::sync::Arc::make_mut(&mut core.local.cluster);
        cluster.voters.retain(|id| *id != peer);
        cluster.learners.push(peer);
        assert_eq!(quota(&core.local, &core.peers), Some(Quota { bytes: 900, enforced: true }));

        // A leader that does not know derived quotas must only report this one.
        let own = core.hello(peer);
        assert!(own.state_quota_is_derived && !own.enforce_state_quota);

        core.local.config.enforce_state_quota = false;
        assert_eq!(quota(&core.local, &core.peers), Some(Quota { bytes: 500, enforced: false }));
    }

    #[test]
    fn s28_large_commands_are_judged_without_a_quota() {
        assert_eq!(applied_sizes("prepare_command_size", "100", &[99, 100, 5, 5000]), [99, 5]);
        assert_eq!(applied_sizes("prepare_command_size", "0", &[99, 5000]), [99, 5000]);
    }

    #[test]
    fn s28_commands_are_judged_if_they_might_fill_the_state_machines_room() {
        assert_eq!(applied_sizes("prepare_room", "100000", &[10, 20_000, 11]), [10, 11]);
        assert_eq!(applied_sizes("prepare_room", "0", &[10]), [0; 0]);
        assert_eq!(applied_sizes("prepare_room", "", &[20_000]), [20_000]);
    }
}
