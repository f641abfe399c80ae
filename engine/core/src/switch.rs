//! The switch to a state machine version that needs the same bytes on every node, and not only equal contents (S35,
//! switch). SQL goes from statements to pages this way.
//!
//! ```text
//!  equal states ─► members' checks ─► version entry ─► repair from the leader ─► a majority has the copy ─► confirmation
//!                                     └──────────────────── no commands are logged ─────────────────────────┘
//! ```
//!
//! The cluster state says which of these entries exist, so any leader can take the next step.
//!
//! A member that has not passed its checks announces neither the version nor the library format that the switch needs.

use prost::Message as _;

use crate::actions::Actions;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::{Micros, micros};
use crate::compatibility::{is_version_before_switch, switch_blocker};
use crate::consensus::Consensus;
use crate::known_bugs::{self, Bug};
use crate::local::Local;
use crate::machine_versions::check_members;
use crate::own_entries::Planned;
use crate::peers::table::PeerTable;
use crate::repair::Repairs;
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::entry_context::Context;
use crate::types::entry_kind::{AdminCommand, EntryKind};
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::machine_version::{MachineVersion, SWITCH_FORMAT};

/// The longest pause before a comparison, in units of two election timeouts.
const MAX_PAUSE_GRACES: u64 = 15;

/// The data of the switch's two entries. It extends [`MachineVersion`], because they are version entries.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct SwitchEntry {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(fixed64, tag = "2")]
    pub hash: u64,
    /// 0 begins the switch. Otherwise, a majority has finished the repair at this index. `None` in other version entries.
    #[prost(uint64, optional, tag = "4")]
    pub copy_index: Option<u64>,
}

/// Returns the index of the repair that this entry confirms, if it ends a switch.
pub fn confirmed_copy(entry: &Entry) -> Option<u64> {
    Context::of(entry).filter(|context| context.kind == EntryKind::SetVersion)?;
    SwitchEntry::decode(entry.data.as_ref()).ok()?.copy_index.filter(|index| *index > 0)
}

/// Whether every member that makes checks has repeated them for the request at `index`.
fn have_checked(local: &Local, peers: &PeerTable, index: u64) -> bool {
    let checked_index = |id: NodeId| match id == local.id {
        true => local.config.switch_checked_index,
        false => peers.info(id).map_or(Some(0), |info| info.switch_checked_index),
    };
    local.cluster.members().iter().all(|member| checked_index(member.id).is_none_or(|checked| checked >= index))
}

/// What this node's handshakes say about its checks.
pub(crate) struct AnnouncedChecks {
    /// Whether it has a blocker, and its checked index.
    state: (bool, Option<u64>),
    /// The number of changes. Handshakes use several connections, so they can arrive out of order.
    pub revision: u64,
}

impl AnnouncedChecks {
    pub(crate) fn of(local: &Local) -> Self {
        AnnouncedChecks { state: (switch_blocker(local).is_some(), local.config.switch_checked_index), revision: 0 }
    }

    /// After a change, repeats the handshake with each member that may take part in a switch. That includes the
    /// disconnected ones, because a handshake with them may be under way.
    pub(crate) fn update(&mut self, local: &Local, peers: &PeerTable, out: &mut Actions) {
        let state = Self::of(local).state;
        if state == self.state {
            return;
        }
        *self = AnnouncedChecks { state, revision: self.revision.saturating_add(1) };
        out.hello_changed = true;
        let is_older = |id| peers.info(id).is_some_and(|info| info.connected && info.formats.supported < SWITCH_FORMAT);
        out.disconnect.extend(local.cluster.member_ids().filter(|id| *id != local.id && !is_older(*id)));
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Step {
    Admin(AdminCommand),
    Append(SwitchEntry),
}

/// The leader's progress. A new leader starts afresh.
#[derive(Default)]
pub(crate) struct Switch {
    term: u64,
    /// The index of this leader's latest step.
    appended: u64,
    /// The index of this leader's request to verify, while every member has stayed ready for the switch.
    verify_index: Option<u64>,
    /// The members that the pass for that request has compared, once it has ended.
    verified: Option<Vec<NodeId>>,
    /// Since when every member has been ready and connected, while no comparison was running.
    ready_since: Option<Micros>,
    /// The number of comparisons that have left a member out.
    failed_passes: u32,
    /// Since when this leader has been unable to get the copy from any member.
    stranded_since: Option<Micros>,
}

impl Switch {
    pub(crate) fn next_step(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        repairs: &Repairs,
    ) -> Option<Step> {
        if self.term != consensus.term() {
            *self = Switch { term: consensus.term(), appended: consensus.last_index(), ..Switch::default() };
        }
        if local.core_applied < self.appended || consensus.has_pending_conf() || local.cluster.is_joint() {
            return None;
        }
        if local.cluster.is_switching() {
            return self.next_copy_step(local, consensus, peers, pipeline, repairs);
        }
        let is_due = is_version_before_switch(local, &local.cluster.machine_version())
            && local.cluster.format().number >= SWITCH_FORMAT
            && switch_blocker(local).is_none()
            && local.cluster.checks.as_ref().is_none_or(|checks| checks.differences.is_empty());
        match is_due.then(|| check_members(local, peers, local.config.switch_version)) {
            Some(Ok(version)) => self.next_verify_step(local, consensus, peers, version),
            _ => {
                (self.verify_index, self.ready_since) = (None, None);
                None
            }
        }
    }

    pub(crate) fn step_appended(&mut self, step: Step, index: u64) {
        (self.appended, self.verified) = (index, None);
        self.verify_index = matches!(step, Step::Admin(AdminCommand::Verify)).then_some(index);
    }

    /// Has all members compared, and begins the switch if none was left out and all have repeated their checks.
    fn next_verify_step(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        MachineVersion { number, hash, .. }: MachineVersion,
    ) -> Option<Step> {
        let begin = Step::Append(SwitchEntry { number, hash, copy_index: Some(0) });
        if known_bugs::on(Bug::SwitchesUnverified) {
            return Some(begin);
        }
        let mut members = local.cluster.member_ids();
        let Some(requested) = self.verify_index else {
            let is_connected = members.all(|id| peers.reachable_start(local, consensus, id).is_some());
            self.ready_since = self.ready_since.or(Some(local.now)).filter(|_| is_connected);
            let is_time = local.now >= self.ready_since?.saturating_add(self.pause(local));
            return is_time.then_some(Step::Admin(AdminCommand::Verify));
        };
        if self.verified.is_none() {
            let pass = local.cluster.checks.as_ref()?.last.as_ref().filter(|pass| pass.started_index > requested)?;
            self.verified = Some(pass.compared.clone());
        }
        // Even if the pass has failed, because the handshakes that report these checks would disturb the next one.
        if !have_checked(local, peers, requested) {
            return None;
        }
        if members.all(|id| self.verified.as_ref().is_some_and(|compared| compared.contains(&id))) {
            return Some(begin);
        }
        (self.verify_index, self.ready_since) = (None, None);
        self.failed_passes = self.failed_passes.saturating_add(1);
        None
    }

    /// The wait before a comparison: two ticks, for the reconnection of a member that has just become ready. It grows
    /// after each pass that has left a member out.
    fn pause(&self, local: &Local) -> Micros {
        let tick = micros(local.config.tick_interval);
        let pause = tick.saturating_mul(2).saturating_mul(4_u64.saturating_pow(self.failed_passes));
        pause.min(local.grace().saturating_mul(MAX_PAUSE_GRACES))
    }

    /// Copies this leader's state, or confirms the copy. No command follows an unconfirmed copy, so a leader that cannot
    /// get it loses nothing by making its own.
    fn next_copy_step(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        repairs: &Repairs,
    ) -> Option<Step> {
        let MachineVersion { number, hash, since } = local.cluster.machine_version();
        let is_stranded = repairs.is_stranded(local, consensus, peers, pipeline);
        self.stranded_since = self.stranded_since.or(Some(local.now)).filter(|_| is_stranded);
        let gives_up = self.stranded_since.take_if(|since| local.now > since.saturating_add(local.grace())).is_some();
        let index = local.cluster.repair_index();
        if index < since || gives_up {
            return Some(Step::Admin(AdminCommand::Repair(local.id)));
        }
        let voters = &local.cluster.voters;
        let finished = voters.iter().filter(|id| repairs.has_finished(local, consensus, pipeline, **id)).count();
        let is_safe = finished > voters.len() / 2 || known_bugs::on(Bug::ConfirmsCopyEarly);
        is_safe.then_some(Step::Append(SwitchEntry { number, hash, copy_index: Some(index) }))
    }

    /// Checks the source of an operator's repair. Commands after the switch are valid only on the copied bytes.
    pub(crate) fn check_source(
        &self,
        local: &Local,
        consensus: &Consensus,
        source: NodeId,
        finished_index: u64,
    ) -> Result<Option<Planned>> {
        // The log may contain a confirmation that is not applied yet.
        let is_current = self.term == consensus.term() && local.core_applied >= self.appended;
        if local.config.switch_version != 0 && !is_current {
            return Ok(Some(Planned::Later));
        }
        if local.cluster.member(source).is_none() || finished_index >= local.cluster.copy_index.unwrap_or(0) {
            return Ok(None);
        }
        let text = format!(
            "cannot repair from node {source}: it has not yet received the state that the cluster switched to; wait for it, \
             or choose another node"
        );
        Err(Error::not_done(ErrorCode::Membership, text))
    }
}

#[cfg(test)]
#[path = "switch_tests.rs"]
mod tests;
