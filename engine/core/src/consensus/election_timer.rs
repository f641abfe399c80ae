//! The election timeout: how long a node waits for a leader before it campaigns, and when the timer is
//! paused.
//!
//! A sole voter campaigns immediately at startup, because its election is uncontested. But if the log or this
//! start's `peers` mention another node, that node gets time to connect first: it may know that this node's
//! directory is an older copy.
//!
//! A new directory may also be the wiped one of a node that others have joined. They redial within a second, which
//! stops the node before it acknowledges a write (S11, cluster bootstrap). So it waits too, unless its address is a
//! loopback address, which no other machine can have joined.
//!
//! Raft draws election timeouts from the thread's random generator. We derive them from the core's seed
//! instead, and draw a new one whenever raft restarts its timer.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;

use raft::StateRole;
use raft::eraftpb::EntryType;

use crate::rng::Rng;
use crate::types::cluster::NodeId;
use crate::types::entry::Entry;
use crate::types::log_state::LogState;

#[derive(Default)]
pub(crate) struct ElectionTimer {
    /// The term, role and leader for which the timeout was drawn. A change to any of them starts a new
    /// timeout.
    epoch: Option<(u64, StateRole, NodeId)>,
    ticks: usize,
    /// Whether the node campaigns as soon as it may, without a wait.
    pub(super) is_immediate: bool,
}

/// Whether this node is the only one named by its log, committed or not, and by the `peers` of this
/// start.
fn is_alone(log: &LogState, entries: &[Entry], given: &BTreeMap<NodeId, String>) -> bool {
    let (id, cluster) = (log.identity.node_id, &log.cluster.cluster);
    let known = cluster.members().iter().map(|member| &member.id).chain(given.keys());
    let is_local = cluster.member(id).is_some_and(|member| is_loopback(&member.addr));
    (log.identity.incarnation.is_some() || is_local)
        && cluster.voters == [id]
        && cluster.voters_outgoing.is_empty()
        && known.into_iter().all(|known| *known == id)
        && entries.iter().all(|entry| entry.entry_type == EntryType::EntryNormal as i32)
}

fn is_loopback(addr: &str) -> bool {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

impl ElectionTimer {
    pub fn new(log: &LogState, entries: &[Entry], given: &BTreeMap<NodeId, String>) -> Self {
        ElectionTimer { is_immediate: is_alone(log, entries, given), ..ElectionTimer::default() }
    }

    /// Lets the next tick draw a new election timeout.
    pub(super) fn restart(&mut self) {
        self.epoch = None;
    }

    /// Returns the timeout for this term, role and leader, in ticks.
    pub(super) fn ticks(&mut self, epoch: (u64, StateRole, NodeId), range: Range<u64>, rng: &mut Rng) -> usize {
        if self.epoch.replace(epoch) != Some(epoch) {
            self.ticks = rng.range(range.start, range.end) as usize;
        }
        self.ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cores::{command, founders, log, options};
    use crate::types::cluster::{ClusterState, Member, Uid};
    use crate::{Core, CoreOptions};

    #[test]
    fn a_lone_voter_with_data_leads_immediately_and_one_that_knows_of_others_waits_for_them() {
        let alone = || ClusterState::founding(&founders().into_iter().take(1).collect());
        let with_learner = || {
            let mut cluster = alone();
            cluster.put_member(Member { id: 2, addr: "h:2".into(), ..Member::default() });
            cluster.learners = vec![2];
            cluster
        };
        let change = |index| Entry { entry_type: EntryType::EntryConfChangeV2 as i32, ..command(index) };
        let peers = |count| founders().into_iter().take(count).collect();
        for (story, cluster, founded, entry, given, leads) in [
            ("alone", alone(), true, command(10), peers(0), true),
            ("peers that are itself", alone(), true, command(10), peers(1), true),
            ("it has still to found", alone(), false, command(10), peers(0), false),
            ("another one is to come", alone(), true, command(10), peers(2), false),
            ("another one may have been added", alone(), true, change(10), peers(0), false),
            ("a learner", with_learner(), true, command(10), peers(0), false),
            ("three voters", ClusterState::founding(&founders()), true, command(10), peers(0), false),
        ] {
            let mut cluster = cluster;
            let mut state = log(None, (9, cluster.clone()), 10);
            if founded {
                cluster.incarnation = Uid(9).to_bytes();
                (state.identity.incarnation, state.cluster.cluster) = (Some(Uid(9)), cluster);
            }
            let mut core = Core::new(CoreOptions { entries: vec![entry], given, ..options(state) }).unwrap();
            core.poll();
            assert_eq!(core.is_leader(), leads, "{story}");
        }
    }
}
