//! How a request to repair becomes a log entry, and takes effect (S26, repair).

use prost::Message as _;

use super::Repairs;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::own_entries::Planned;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::entry_context::Origin;
use crate::types::error::{Error, ErrorCode, Result};
use crate::types::ids::nodes;
use crate::types::verification::Repair;
use crate::types::wire::Hello;

/// A repair whose entry the leader appends once the source has the whole log. No other proposal is accepted
/// until then.
pub(super) struct Draining {
    source: NodeId,
    origin: Origin,
    term: u64,
    deadline: Micros,
}

pub(crate) fn repair_rejected(source: NodeId, why: &str) -> Error {
    Error::not_done(ErrorCode::Membership, format!("cannot repair from node {source}: {why}")).lasting()
}

/// Rejects a state machine without snapshots once the cluster has had a repair. If such a member was absent then, it
/// could not save its own state as a backup.
pub(crate) fn check_repairs(local: &Local, hello: &Hello) -> Option<String> {
    local.cluster.repair.filter(|_| !hello.repairs)?;
    let id = hello.node_id;
    let why = format!("the cluster's state has been repaired, but the state machine on node {id} has no snapshots");
    Some(format!("{why}; run the same application on node {id} as on the other members"))
}

impl Repairs {
    pub fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// On the leader, starts a repair. `Already` means that the entry follows once the source has caught up.
    pub(crate) fn plan_repair(
        &mut self,
        local: &Local,
        consensus: &Consensus,
        peers: &PeerTable,
        source: NodeId,
        origin: Origin,
    ) -> Result<Planned> {
        if consensus.has_pending_conf() || !consensus.is_established_leader() {
            return Ok(Planned::Later);
        }
        let members: Vec<NodeId> = local.cluster.member_ids().collect();
        if !members.contains(&source) {
            return Err(repair_rejected(source, &format!("it is not a member; the cluster has {}", nodes(&members))));
        }
        let lacks = |id: &NodeId| match *id == local.id {
            true => !local.config.repairs,
            false => peers.info(*id).is_some_and(|info| !info.repairs),
        };
        let unable: Vec<NodeId> = members.into_iter().filter(lacks).collect();
        if !unable.is_empty() {
            let why = format!("the state machine on {} has no snapshots; add them, or remove it first", nodes(&unable));
            return Err(repair_rejected(source, &why));
        }
        if peers.reachable_start(local, consensus, source).is_none() {
            return Err(repair_rejected(source, "the leader is not connected to it; start it, or choose another node"));
        }
        let deadline = local.now.saturating_add(local.grace());
        self.draining = Some(Draining { source, origin, term: consensus.term(), deadline });
        Ok(self.take_drained_repair(local, consensus).map_or(Planned::Already, |(data, _)| Planned::Entry(data)))
    }

    /// Returns the entry of the waiting repair if its source has the whole log. If that takes too long, the
    /// repair is dropped, and its request times out.
    pub(crate) fn take_drained_repair(&mut self, local: &Local, consensus: &Consensus) -> Option<(Vec<u8>, Origin)> {
        let draining = self.draining.take()?;
        if !consensus.is_leader() || draining.term != consensus.term() || local.now > draining.deadline {
            return None;
        }
        let Draining { source, origin, .. } = draining;
        let matched = consensus.match_index(source);
        if source != local.id && matched < consensus.last_index() {
            self.draining = Some(draining);
            return None;
        }
        Some((Repair { index: 0, source }.encode_to_vec(), origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Core;
    use crate::peers::handshake_tests::stranger;
    use crate::test_cores::leader;
    use crate::types::cluster::Uid;
    use crate::types::wire::Verdict;

    #[test]
    fn s26_a_repaired_cluster_rejects_a_state_machine_without_snapshots() {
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
