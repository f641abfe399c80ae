//! Admin commands: the feature that checks each one on the leader, and what its entry does on every node.

use prost::Message as _;

use super::Core;
use super::propose::Proposed;
use super::settings::after_setting;
use crate::erasure::plan_erasure;
use crate::machine_versions::{check_no_alarm, refused};
use crate::own_entries::Planned;
use crate::repair::request::repair_rejected;
use crate::requests::watches::Changed;
use crate::switch::confirmed_copy;
use crate::types::entry::Entry;
use crate::types::entry_context::Origin;
use crate::types::entry_kind::{AdminCommand, EntryKind};
use crate::types::error::Result;
use crate::types::machine_version::MachineVersion;
use crate::types::request::Reply;
use crate::types::status::Event;
use crate::types::verification::Repair;
use crate::verification::plan_verify;

impl Core {
    /// On the leader, lets the command's feature check it, and appends its entry.
    pub(super) fn propose_admin(&mut self, command: AdminCommand, origin: Origin) -> Result<Proposed> {
        let planned = match command {
            AdminCommand::SetVersion(_) | AdminCommand::ForceVersion(_) | AdminCommand::Repair(_)
                if self.prepare.has_open_fragments() =>
            {
                Planned::Later
            }
            AdminCommand::SetVersion(number) => {
                check_no_alarm(&self.local, &self.peers, number)?;
                self.program.plan_version(&self.local, &self.consensus, &self.peers, number)?
            }
            AdminCommand::ForceVersion(number) => {
                self.program.plan_version(&self.local, &self.consensus, &self.peers, number)?
            }
            AdminCommand::SetQuota(bytes) => {
                self.follow_leadership();
                self.prepare.plan_quota(&self.local, bytes)?
            }
            AdminCommand::Verify => plan_verify(&self.local, &self.peers)?,
            AdminCommand::Erase(options) => plan_erasure(&self.local, &self.peers, options)?,
            AdminCommand::Repair(_) if !self.takes_proposals() => Planned::Later,
            AdminCommand::Repair(source) => {
                let finished = self.repairs.last_finished(&self.local, &self.consensus, &self.pipeline, source);
                match self.switch.check_source(&self.local, &self.consensus, source, finished)? {
                    Some(later) => later,
                    None => self.repairs.plan_repair(&self.local, &self.consensus, &self.peers, source, origin)?,
                }
            }
        };
        Ok(self.append_planned(command.encode().0, planned, origin))
    }

    /// Applies the entry of an admin command. Returns the reply, unless it comes from the state machine.
    pub(super) fn apply_admin(&mut self, kind: EntryKind, entry: &Entry) -> Option<Result<Reply>> {
        let index = entry.index;
        match kind {
            EntryKind::SetVersion => self.apply_version(entry).err().map(Err),
            EntryKind::SetQuota => {
                self.apply_setting(kind, entry);
                Some(Ok(Reply::Done))
            }
            EntryKind::Verify => {
                self.change_cluster(index, |cluster| cluster.checks.get_or_insert_default().requested_index = index);
                Some(Ok(Reply::committed_at(index)))
            }
            EntryKind::Repair => Some(self.apply_repair(entry).map(|()| Reply::committed_at(index))),
            EntryKind::Erase => {
                self.apply_erasure(entry);
                Some(Ok(Reply::committed_at(index)))
            }
            _ => None,
        }
    }

    pub(super) fn apply_setting(&mut self, kind: EntryKind, entry: &Entry) {
        if let Some(cluster) = after_setting(&self.local.cluster, kind, entry) {
            self.set_cluster(entry.index, cluster);
        }
    }

    /// Activates the entry's version. If another change came first and made the entry obsolete, it has no
    /// effect on any node. The caller gets its reply once the state machine has switched to the version.
    fn apply_version(&mut self, entry: &Entry) -> Result<()> {
        let Ok(version) = MachineVersion::decode(entry.data.as_ref()) else { return Ok(()) };
        let (index, present) = (entry.index, self.local.cluster.machine_version().number);
        self.apply_setting(EntryKind::SetVersion, entry);
        if self.local.cluster.machine_version().number != present {
            self.out.events.push(Event::VersionChanged { index, version: version.number });
            self.peers.disconnect_without_versions(&mut self.out);
        } else if version.number != present && confirmed_copy(entry).is_none() {
            return Err(refused(format!(
                "another change was committed first, so version {present} of the state machine stays active"
            )));
        }
        Ok(())
    }

    fn apply_repair(&mut self, entry: &Entry) -> Result<()> {
        let (index, source) = (entry.index, Repair::decode(entry.data.as_ref()).map_or(0, |repair| repair.source));
        self.local.cluster.member(source).ok_or_else(|| repair_rejected(source, "it was removed from the cluster"))?;
        self.change_cluster(index, |cluster| cluster.repair = Some(Repair { index, source }));
        self.divergence.forget_peers();
        self.checks.cancel_pass();
        self.repairs.announce(&self.local, &self.consensus, &mut self.out);
        // The source restores nothing, but its watchers may have read from a state that is now replaced.
        self.requests.state_changed(Changed::All);
        Ok(())
    }
}
