//! The leader's view: the room that it and a majority have, and the members to which it sends no entries.

use std::collections::{BTreeMap, BTreeSet};

use super::admission::can_judge;
use super::estimate::bytes_after;
use crate::apply::pipeline::ApplyPipeline;
use crate::clock::Micros;
use crate::consensus::Consensus;
use crate::local::Local;
use crate::peers::table::PeerTable;
use crate::types::cluster::NodeId;
use crate::types::disk::{DiskReport, DiskRoom, Reserve, Room};

/// A member that has sent no report for this long counts as having room.
const REPORT_LIFETIME_US: Micros = 10_000_000;

#[derive(Default)]
pub(super) struct Members {
    /// Each member's last report, and when an update first saw it.
    reports: BTreeMap<NodeId, (DiskReport, Option<Micros>)>,
    suspended: BTreeSet<NodeId>,
    soon: Room,
    unfit_successors: Option<Vec<NodeId>>,
}

/// The room that a majority of the voters has. It is judged among the connected ones, which are in `rooms`.
fn of_majority(local: &Local, rooms: &BTreeMap<NodeId, Room>) -> Room {
    let quorum = |voters: &Vec<NodeId>, part: fn(&Room) -> u64| {
        let mut bytes: Vec<u64> = voters.iter().filter_map(|id| rooms.get(id)).map(part).collect();
        bytes.sort_unstable_by(|a, b| b.cmp(a));
        bytes.get(voters.len() / 2).or(bytes.last()).copied().unwrap_or(u64::MAX)
    };
    let joint = |part| quorum(&local.cluster.voters, part).min(quorum(&local.cluster.voters_outgoing, part));
    Room { for_growth: joint(|room| room.for_growth), for_freeing: joint(|room| room.for_freeing) }
}

/// Names the voters that have no more room than the cluster, and the way out.
fn reason(local: &Local, rooms: &BTreeMap<NodeId, Room>, room: Room, reserve: Reserve, is_durable: bool) -> String {
    let margin = reserve.margin();
    let is_short = |theirs: &Room| match room.for_freeing {
        0 => theirs.for_freeing <= margin,
        _ => theirs.for_growth <= room.for_growth.saturating_add(margin),
    };
    let ids: Vec<String> = rooms.iter().filter(|(_, theirs)| is_short(theirs)).map(|(id, _)| id.to_string()).collect();
    let (nodes, disks) = match ids.split_last() {
        Some((last, rest @ [_, ..])) => (format!("nodes {} and {last} are", rest.join(", ")), "their disks"),
        _ => (format!("node {} is", ids.concat()), "its disk"),
    };
    // Deleting does not shrink a durable state machine's file, and writes into its free pages must leave the reserve.
    let least = if is_durable { reserve.below_commands().saturating_add(margin) } else { 0 };
    let can_delete = can_judge(local) && room.for_freeing > least;
    let delete = if can_delete { "delete data, or " } else { "" };
    format!("{nodes} short of disk space; {delete}enlarge or free space on {disks}")
}

impl Members {
    pub fn receive(&mut self, from: NodeId, report: DiskReport) {
        self.reports.insert(from, (report, None));
    }

    /// The room that the cluster is about to have.
    pub fn soon(&self) -> Room {
        self.soon
    }

    /// Whether a member that lacks room can only catch up from a snapshot.
    pub fn awaits_snapshot(&self, consensus: &Consensus) -> bool {
        let is_beyond_log = |report: &DiskReport| report.last_index.saturating_add(1) < consensus.log().first();
        self.reports.values().any(|(report, _)| report.is_blocked && is_beyond_log(report))
    }

    pub fn unfit_successors(&self) -> Option<&[NodeId]> {
        self.unfit_successors.as_deref()
    }

    /// Returns the room that this node and a majority have. `own` is this node's report.
    pub fn update(
        &mut self,
        local: &Local,
        consensus: &mut Consensus,
        peers: &PeerTable,
        pipeline: &ApplyPipeline,
        own: DiskReport,
        reserve: Reserve,
    ) -> DiskRoom {
        self.reports.retain(|id, (_, at)| {
            let age = local.now.saturating_sub(*at.get_or_insert(local.now));
            consensus.is_leader() && local.cluster.member(*id).is_some() && age < REPORT_LIFETIME_US
        });
        self.suspend_blocked(consensus);
        let (mut now, mut soon) = (BTreeMap::from([(local.id, own.now)]), BTreeMap::from([(local.id, own.soon)]));
        let voters = local.cluster.voters.iter().chain(&local.cluster.voters_outgoing);
        for &id in voters.filter(|id| **id != local.id && peers.is_connected(**id)) {
            let rooms = self.reports.get(&id).map_or((Room::UNLIMITED, Room::UNLIMITED), |(report, _)| {
                let missing = Room::for_entries(bytes_after(consensus, report.last_index), pipeline.is_durable());
                (report.now.less(missing), if report.is_blocked { report.soon.less(missing) } else { report.soon })
            });
            now.insert(id, rooms.0);
            soon.insert(id, rooms.1);
        }

        let majority = of_majority(local, &soon);
        let is_better = |room: &Room| {
            (own.soon.for_growth == 0 && room.for_growth > reserve.worth_freeing())
                || (own.soon.for_freeing == 0 && room.for_freeing > reserve.worth_freeing())
        };
        // A member that has not reported yet may be just as short, unless it has stored the whole log.
        let is_known =
            |id: &NodeId| self.reports.contains_key(id) || consensus.match_index(*id) == consensus.last_index();
        let is_fit = |id: &NodeId| soon.get(id).is_some_and(is_better) && is_known(id);
        let unfit = || local.cluster.voters.iter().copied().filter(|id| !is_fit(id)).collect();
        self.unfit_successors = is_better(&majority).then(unfit);
        self.soon = if is_better(&majority) { majority } else { majority.combine(own.soon, u64::min) };

        let room = of_majority(local, &now).combine(own.now, u64::min);
        let gain = majority.combine(own.soon, u64::min).less(room);
        DiskRoom {
            room,
            being_freed: gain.for_growth.max(gain.for_freeing),
            reason: match own.is_blocked {
                true => format!("node {} is short of disk space, inodes or quota; free some on its disk", local.id),
                false => reason(local, &now, room, reserve, pipeline.is_durable()),
            }
            .into(),
        }
    }

    /// Keeps raft from sending entries to the members that would drop them.
    fn suspend_blocked(&mut self, consensus: &mut Consensus) {
        let blocked = self.reports.iter().filter(|(_, (report, _))| report.is_blocked).map(|(id, _)| *id).collect();
        for id in std::mem::replace(&mut self.suspended, blocked).difference(&self.suspended) {
            consensus.resume_replication(*id);
        }
        for id in &self.suspended {
            consensus.suspend_replication(*id);
        }
    }
}
