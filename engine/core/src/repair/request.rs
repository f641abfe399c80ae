//! How a request to repair becomes a log entry, and takes effect (S26, repair).

use prost::Message as _;

use super::Repairs;
use crate::clock::Micros;
use crate::log_cache::entry_context::{EntryKind, Origin};
use crate::machine_versions::nodes;
use crate::requests::propose::Proposed;
use crate::requests::watches::Changed;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::entry::Entry;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::request::Reply;
use crate::types::verification::Repair;
use crate::types::wire::{Hello, Verdict};
use crate::Core;

/// A repair whose entry the leader appends once the source has the whole log. No other proposal is accepted
/// until then.
pub(super) struct Draining {
    source: NodeId,
    origin: Origin,
    term: u64,
    deadline: Micros,
}

impl Repairs {
    pub fn is_draining(&self) -> bool {
        self.draining.is_some()
    }
}

fn rejected(source: NodeId, why: &str) -> Error {
    Error::not_done(ErrorCode::Membership, format!("cannot repair from node {source}: {why}")).lasting()
}

impl Core {
    /// Rejects a release without repairs once the cluster has had one. If such a member was absent then, it would
    /// install the repaired state without saving its own as a backup.
    pub(crate) fn check_repairs(&self, hello: &Hello) -> (Verdict, String) {
        if hello.repairs || self.cluster.repair.is_none() {
            return (Verdict::Accepted, String::new());
        }
        let id = hello.node_id;
        let why = format!("the cluster's state has been repaired, but node {id} runs a release without repairs");
        (Verdict::Version, format!("{why}; upgrade node {id}"))
    }

    /// On the leader, starts a repair. `Already` means that the entry follows once the source has caught up.
    pub(crate) fn propose_repair(&mut self, source: NodeId, origin: Origin) -> Result<Proposed> {
        if self.raw.raft.has_pending_conf() || !self.takes_proposals() || !self.may_append_own_entry() {
            return Ok(Proposed::Later);
        }
        let members: Vec<NodeId> = self.cluster.members().iter().map(|member| member.id).collect();
        if !members.contains(&source) {
            return Err(rejected(source, &format!("it is not a member; the cluster has {}", nodes(&members))));
        }
        let lacks = |id: &NodeId| match *id == self.id {
            true => !self.config.repairs,
            false => self.peers.info(*id).is_some_and(|info| !info.repairs),
        };
        let unable: Vec<NodeId> = members.into_iter().filter(lacks).collect();
        if !unable.is_empty() {
            let why =
                "a raftify release without repairs, or a state machine without snapshots; upgrade or remove it first";
            return Err(rejected(source, &format!("on {} runs {why}", nodes(&unable))));
        }
        if self.reachable_start(source).is_none() {
            return Err(rejected(source, "the leader is not connected to it; start it, or choose another node"));
        }
        let deadline = self.now.saturating_add(self.grace());
        self.repairs.draining = Some(Draining { source, origin, term: self.term(), deadline });
        Ok(self.append_repair().unwrap_or(Proposed::Already))
    }

    /// Appends the entry of the waiting repair if its source has the whole log. If that takes too long, the
    /// repair is dropped, and its request times out.
    pub(crate) fn append_repair(&mut self) -> Option<Proposed> {
        let draining = self.repairs.draining.take()?;
        if !self.is_leader() || draining.term != self.term() || self.now > draining.deadline {
            return None;
        }
        let Draining { source, origin, .. } = draining;
        let matched = self.raw.raft.prs().get(source).map_or(0, |progress| progress.matched);
        if source != self.id && matched < self.raw.raft.raft_log.last_index() {
            self.repairs.draining = Some(draining);
            return None;
        }
        Some(self.append_request(EntryKind::Repair, Repair { index: 0, source }.encode_to_vec(), origin))
    }

    pub(crate) fn apply_repair(&mut self, entry: &Entry, request: Option<u64>) {
        let source = Repair::decode(entry.data.as_ref()).map_or(0, |repair| repair.source);
        let result = match self.cluster.member(source) {
            None => Err(rejected(source, "it was removed from the cluster")),
            Some(_) => {
                let mut cluster = ClusterState::clone(&self.cluster);
                cluster.repair = Some(Repair { index: entry.index, source });
                self.set_cluster(entry.index, cluster);
                self.divergence.forget_peers();
                self.cancel_pass();
                self.announce_repair();
                // The source restores nothing, but its watchers may have read from a state that is now replaced.
                self.watches.applied(Changed::All);
                Ok(Reply::committed_at(entry.index))
            }
        };
        if let Some(request) = request {
            self.complete(request, result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::handshake_tests::stranger;
    use crate::test_cores::leader;
    use crate::types::cluster::Uid;

    #[test]
    fn s26_a_repaired_cluster_rejects_a_release_without_repairs() {
        let mut core = leader(3, true);
        let verdict = |core: &mut Core, repairs| {
            let hello = Hello { to: 1, repairs, directory: Uid(3).to_bytes(), ..stranger(3, Some(Uid(9))) };
            Verdict::try_from(core.receive_hello(&hello).verdict).unwrap()
        };
        assert_eq!(verdict(&mut core, false), Verdict::Accepted);
        let mut cluster = core.cluster().clone();
        cluster.repair = Some(Repair { index: 10, source: 1 });
        core.set_cluster(10, cluster);
        assert_eq!([false, true].map(|repairs| verdict(&mut core, repairs)), [Verdict::Version, Verdict::Accepted]);
    }
}
