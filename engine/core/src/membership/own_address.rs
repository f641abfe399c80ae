//! Corrects this node's address in the log. A member that starts at a new address proposes it as an entry,
//! because nodes that join later dial the address in the log. If an operator changes the address in the
//! meantime, the operator's change wins.

use super::change::Change;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::types::cluster::{ClusterState, NodeId};
use crate::types::request::MemberChange;

#[derive(Default)]
pub(crate) struct OwnAddress {
    /// The address that the log had at startup, while it still needs correcting.
    outdated: Option<String>,
    again_at: Micros,
    /// The last index of the log at startup. An address that a later entry sets is never corrected.
    held: u64,
}

impl OwnAddress {
    pub fn new(id: NodeId, addr: &str, cluster: &ClusterState, held: u64) -> Self {
        let mut own = OwnAddress { held, ..OwnAddress::default() };
        own.changed(held, id, addr, cluster);
        own
    }

    /// Records this node's address in the membership as of `index`. The membership is stored only
    /// periodically, so the log may hold later changes. Any change that was already in the log at startup is
    /// outdated in the same way.
    pub fn changed(&mut self, index: u64, id: NodeId, addr: &str, cluster: &ClusterState) {
        if index <= self.held {
            let recorded = cluster.member(id).map(|member| member.addr.clone());
            self.outdated = recorded.filter(|recorded| !recorded.is_empty() && recorded != addr);
        }
    }

    /// Returns the change that corrects the address, if it is time to propose it. Called on every tick.
    pub(crate) fn due_correction(&mut self, local: &Local, consensus: &Consensus) -> Option<Change> {
        if local.cluster.member(local.id).map(|member| &member.addr) != Some(self.outdated.as_ref()?) {
            self.outdated = None;
            return None;
        }
        if consensus.leader_id() == 0 || local.now < self.again_at {
            return None;
        }
        self.again_at = local.now.saturating_add(local.grace());
        Some(Change::of(&[MemberChange::UpdateAddress { id: local.id, addr: local.addr.clone() }]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cores::{founders, log, options, sent};
    use crate::types::cluster::Uid;
    use crate::{Core, CoreOptions};

    /// Starts node 1 at this address, while the log has "h:1". All writes are synced, and the node
    /// leads alone. Returns the address that the log has in the end.
    fn recorded(addr: &str, by_hand: Option<&str>) -> Option<String> {
        let mut cluster = ClusterState::founding(&founders().into_iter().take(1).collect());
        cluster.incarnation = Uid(9).to_bytes();
        cluster.member_mut(1).unwrap().directory = Uid(1).to_bytes();
        let mut state = log(None, (9, cluster), 9);
        state.identity.incarnation = Some(Uid(9));
        let mut core = Core::new(CoreOptions { addr: addr.into(), ..options(state) }).unwrap();
        for turn in 1..200 {
            core.begin_turn(turn * 100_000, 1);
            if let Some(addr) = by_hand.filter(|_| turn == 1) {
                let mut cluster = core.cluster().clone();
                cluster.member_mut(1).unwrap().addr = addr.into();
                core.set_cluster(10, cluster);
            }
            core.tick();
            sent(&mut core);
        }
        assert!(core.is_leader() && core.requests.is_empty());
        core.cluster().member(1).map(|member| member.addr.clone())
    }

    #[test]
    fn the_log_learns_of_an_address_at_which_its_member_was_started() {
        for (addr, by_hand, found) in [
            ("h:1", None, "h:1"),
            ("h:11", None, "h:11"),
            ("h:11", Some("h:99"), "h:99"),
            ("h:1", Some("h:99"), "h:99"),
        ] {
            assert_eq!(recorded(addr, by_hand).as_deref(), Some(found), "{addr} {by_hand:?}");
        }
    }
}
