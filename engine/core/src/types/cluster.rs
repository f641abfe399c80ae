//! Replicated metadata about the cluster itself: its members, its ids and its random identifier
//! (`incarnation`). It changes only through log entries, in order, and is included in snapshots.
//!
//! It is encoded with prost, so a newer release may add fields that an older one skips.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::ConfState;

use crate::types::erasure::Erasure;
pub use crate::types::ids::NodeId;
use crate::types::machine_version::MachineVersion;
use crate::types::roll_call::Present;
use crate::types::verification::{CheckRecord, Repair};

/// The highest id that a new member may have. Every assigned id raises the id counter (S12, ids are never
/// reused), which must not overflow.
pub const MAX_ID: NodeId = NodeId::MAX / 2;

/// Returns the reason why a new member may not have this id, if the id is too high.
pub fn too_high(id: NodeId) -> Option<String> {
    (id > MAX_ID).then(|| format!("id {id} is above the maximum of {MAX_ID}; use a smaller one"))
}

/// The number of ids that a rebuilt cluster skips. The lost cluster may have assigned that many after the
/// surviving data was written (S12, ids are never reused).
const IDS_SINCE: NodeId = 1000;

/// The random identifier of a directory (chosen when it is created) or of a cluster (fixed by its first
/// entry).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Uid(pub u128);

impl Uid {
    pub fn to_bytes(self) -> Vec<u8> {
        self.0.to_be_bytes().to_vec()
    }

    /// Returns `None` unless there are exactly 16 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Uid(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    /// Derives an identifier from these parts with FNV-1a. At least one part must be random.
    pub fn of_parts<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut hash = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128;
        for part in parts {
            // Hashing the length makes the boundaries between parts unambiguous.
            for byte in (part.len() as u64).to_le_bytes().iter().chain(part) {
                hash = (hash ^ u128::from(*byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b);
            }
        }
        Uid(hash)
    }

    /// The identifier of a member's directory in the rebuilt cluster with this incarnation (S23, rebuilt
    /// clusters).
    pub fn of_member(self, id: NodeId) -> Self {
        Self::of_parts([&self.to_bytes()[..], &id.to_le_bytes()])
    }
}

impl std::fmt::Display for Uid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A member, as the log records it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Member {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The address (host:port) that the other members dial.
    #[prost(string, tag = "2")]
    pub addr: String,
    /// The identity of the member's directory; empty until an entry has recorded it (S11, cluster
    /// bootstrap).
    #[prost(bytes = "vec", tag = "3")]
    pub directory: Vec<u8>,
    /// Whether this learner is promoted automatically once it has caught up.
    #[prost(bool, tag = "4")]
    pub promote: bool,
}

/// The cluster's metadata as of one log index.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ClusterState {
    #[prost(message, repeated, tag = "1")]
    members: Vec<Member>,
    #[prost(uint64, repeated, tag = "2")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub learners: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub voters_outgoing: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    pub learners_next: Vec<u64>,
    #[prost(bool, tag = "6")]
    pub auto_leave: bool,
    /// All ids ever used or named are below this one (S12, ids are never reused).
    #[prost(uint64, tag = "7")]
    pub next_id: u64,
    /// The ids of removed members. They are never reassigned (S12, ids are never reused).
    #[prost(uint64, repeated, tag = "8")]
    pub removed: Vec<u64>,
    /// The cluster's random identifier, 16 bytes; empty until its first entry is applied (S11, cluster bootstrap).
    #[prost(bytes = "vec", tag = "9")]
    pub incarnation: Vec<u8>,
    /// The leader's clock at the newest entry, in microseconds since 1970. It never decreases within the log.
    #[prost(uint64, tag = "10")]
    pub time_us: u64,
    /// The index above which the bytes that commands return are compared (S17, divergence). 0 means
    /// that only whether they raised is compared.
    #[prost(uint64, tag = "11")]
    pub verify_results_after: u64,
    /// The bootstrap digest of the initial members; 0 if unknown. It lets members that joined later also
    /// reject an initial member of another cluster (S11, cluster bootstrap).
    #[prost(uint64, tag = "12")]
    pub founding_digest: u64,
    /// Whether a client session was ever opened. If so, a node that skips commands during replay must scan
    /// them first, because they may belong to a session.
    #[prost(bool, tag = "13")]
    pub sessions: bool,
    /// The newest roll call record of each member that has one (S21, older copies).
    #[prost(message, repeated, tag = "14")]
    called: Vec<Present>,
    /// All changes of the state machine's version, oldest first. Empty while version 1 is active (S22,
    /// versions).
    #[prost(message, repeated, tag = "15")]
    machine: Vec<MachineVersion>,
    /// The incarnations of the lost clusters that this one was recovered from, oldest first (S23, rebuilt
    /// clusters).
    #[prost(bytes = "vec", repeated, tag = "16")]
    recovered_from: Vec<Vec<u8>>,
    /// All changes of the library format, oldest first. Empty while format 1 is active (S24,
    /// library format).
    #[prost(message, repeated, tag = "19")]
    formats: Vec<MachineVersion>,
    /// The `cluster_id` that the initial members were started with; empty if it is not known.
    #[prost(string, tag = "20")]
    pub cluster_id: String,
    /// The index that the log of a recovered cluster still has to jump to, or 0 (S23, rebuilt clusters).
    #[prost(uint64, tag = "30")]
    pub resume_index: u64,
    /// The state quota in bytes that an entry has set, or 0 if the members' settings apply (S28, state quota).
    #[prost(uint64, tag = "36")]
    pub state_quota: u64,
    /// The results of comparing the members' states (S25, state digests).
    #[prost(message, optional, boxed, tag = "31")]
    pub checks: Option<Box<CheckRecord>>,
    /// The latest repair (S26, repair).
    #[prost(message, optional, tag = "32")]
    pub repair: Option<Repair>,
    /// The index of the repair that has given a majority the same bytes. 0 while the switch waits for that, and `None` if
    /// the cluster has had no switch (S35, switch).
    #[prost(uint64, optional, tag = "37")]
    pub copy_index: Option<u64>,
    /// Whether a durable state machine must restore the snapshot at each start before the jump to `resume_index`. No
    /// snapshot has it set (S23, rebuilt clusters).
    #[prost(bool, tag = "38")]
    pub replaces_state: bool,
    /// The latest erasure (S58, erasure).
    #[prost(message, optional, tag = "39")]
    pub erasure: Option<Erasure>,
}

impl ClusterState {
    /// The state before the first entry of a cluster with these initial voters.
    pub fn founding(initial: &BTreeMap<NodeId, String>) -> Self {
        Self::founding_with(initial, &BTreeSet::new())
    }

    /// The state before the first entry of a cluster with these initial members, of which
    /// `learners` begin as learners.
    pub fn founding_with(initial: &BTreeMap<NodeId, String>, learners: &BTreeSet<NodeId>) -> Self {
        let (learners, voters) = initial.keys().copied().partition(|id| learners.contains(id));
        ClusterState {
            members: initial
                .iter()
                .map(|(id, addr)| Member { id: *id, addr: addr.clone(), directory: Vec::new(), promote: false })
                .collect(),
            voters,
            learners,
            next_id: initial.keys().max().copied().unwrap_or(0).saturating_add(1),
            ..Default::default()
        }
    }

    /// The cluster that continues from this state with these members, all of them voters in new directories
    /// (S23, rebuilt clusters). `known` is the newest known state of the previous cluster.
    pub fn rebuilt(&self, known: &ClusterState, members: &BTreeMap<NodeId, String>, number: Uid) -> Self {
        let member = |(id, addr): (&NodeId, &String)| Member {
            id: *id,
            addr: addr.clone(),
            directory: number.of_member(*id).to_bytes(),
            promote: false,
        };
        let left_out = known.members.iter().map(|member| member.id).filter(|id| !members.contains_key(id));
        let above = members.keys().max().map_or(0, |id| id.saturating_add(1));
        let mut rebuilt = ClusterState {
            members: members.iter().map(member).collect(),
            voters: members.keys().copied().collect(),
            learners: Vec::new(),
            voters_outgoing: Vec::new(),
            learners_next: Vec::new(),
            auto_leave: false,
            next_id: self.next_id.max(known.next_id).max(above).saturating_add(IDS_SINCE),
            removed: known.removed.iter().copied().chain(left_out).collect(),
            incarnation: number.to_bytes(),
            founding_digest: 0,
            called: Vec::new(),
            checks: None,
            repair: None,
            copy_index: None,
            erasure: None,
            recovered_from: known.recovered_from.clone(),
            ..self.clone()
        };
        if self.incarnation.is_empty() {
            // The log starts before the bootstrap entry, which is omitted.
            rebuilt.cluster_id.clone_from(&known.cluster_id);
            rebuilt.verify_results_after = known.verify_results_after;
            rebuilt.machine = known.machine.iter().filter(|version| version.since == 0).copied().collect();
        }
        rebuilt
    }

    /// Records the incarnation of a lost cluster, whose members must not participate in this one.
    pub fn note_lost_cluster(&mut self, number: Uid) {
        self.recovered_from.push(number.to_bytes());
    }

    /// Whether this cluster was recovered from the given one.
    pub fn was_recovered_from(&self, cluster: Uid) -> bool {
        self.recovered_from.iter().any(|lost| Uid::from_bytes(lost) == Some(cluster))
    }

    pub fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.voters_outgoing.clone(),
            learners_next: self.learners_next.clone(),
            auto_leave: self.auto_leave,
        }
    }

    /// Copies raft's configuration and sorts the ids. Raft uses sets, whose order differs between nodes, but
    /// this state must be identical everywhere.
    pub fn set_conf_state(&mut self, conf: &ConfState) {
        let sorted = |ids: &[NodeId]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        self.voters = sorted(&conf.voters);
        self.learners = sorted(&conf.learners);
        self.voters_outgoing = sorted(&conf.voters_outgoing);
        self.learners_next = sorted(&conf.learners_next);
        self.auto_leave = conf.auto_leave;
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub(crate) fn member_ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members().iter().map(|member| member.id)
    }

    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|m| m.id == id)
    }

    pub fn member_mut(&mut self, id: NodeId) -> Option<&mut Member> {
        self.members.iter_mut().find(|m| m.id == id)
    }

    pub fn member_at(&self, addr: &str) -> Option<&Member> {
        self.members.iter().find(|m| m.addr == addr)
    }

    /// Adds or replaces the record of one member. Its id counts as used from now on.
    pub fn put_member(&mut self, member: Member) {
        self.next_id = self.next_id.max(member.id.saturating_add(1));
        match self.member_mut(member.id) {
            Some(present) => *present = member,
            None => {
                self.members.push(member);
                self.members.sort_by_key(|m| m.id);
            }
        }
    }

    /// Removes a member. Its id is never reused.
    pub fn drop_member(&mut self, id: NodeId) {
        self.members.retain(|m| m.id != id);
        self.called.retain(|present| present.id != id);
        if !self.removed.contains(&id) {
            self.removed.push(id);
        }
    }

    pub fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id)
    }

    pub fn is_learner(&self, id: NodeId) -> bool {
        self.learners.contains(&id) || self.learners_next.contains(&id)
    }

    /// Whether the cluster is in joint consensus, where decisions need a majority of both configurations
    /// until another entry ends it.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// The newest roll call of each member (S21, older copies).
    pub fn called(&self) -> &[Present] {
        &self.called
    }

    /// Applies a roll call to the listed nodes that are members.
    pub fn call(&mut self, roll: &[Present]) {
        for present in roll {
            if self.member(present.id).is_none() {
                continue;
            }
            let mut present = *present;
            match self.called.iter_mut().find(|known| known.id == present.id) {
                Some(known) => {
                    // A new leader may not know yet what members acknowledged to an earlier leader.
                    present.acknowledged = present.acknowledged.max(known.acknowledged);
                    *known = present;
                }
                None => {
                    self.called.push(present);
                    self.called.sort_by_key(|known| known.id);
                }
            }
        }
    }

    /// The changes of the state machine's version that are known, oldest first (S22, versions).
    pub fn machine_versions(&self) -> &[MachineVersion] {
        &self.machine
    }

    /// The state machine version that is active after everything in this state.
    pub fn machine_version(&self) -> MachineVersion {
        self.machine.last().copied().unwrap_or(MachineVersion::FIRST)
    }

    /// The version in which the command at this index is applied. This state must cover that index.
    pub fn machine_version_at(&self, index: u64) -> MachineVersion {
        active_at(&self.machine, index)
    }

    /// Activates a state machine version from `version.since` on.
    pub fn set_machine_version(&mut self, version: MachineVersion) {
        self.machine.push(version);
    }

    /// The library format that is active after everything in this state.
    pub fn format(&self) -> MachineVersion {
        self.formats.last().copied().unwrap_or(MachineVersion::FIRST)
    }

    /// The library format of the command at this index, which this state must cover.
    pub fn format_at(&self, index: u64) -> MachineVersion {
        active_at(&self.formats, index)
    }

    /// The changes of the library format, oldest first.
    pub(crate) fn formats(&self) -> &[MachineVersion] {
        &self.formats
    }

    /// Activates a library format for the commands after `format.since`.
    pub fn set_format(&mut self, format: MachineVersion) {
        self.formats.push(format);
    }

    /// The index of the latest repair, or 0 if there has been none.
    pub fn repair_index(&self) -> u64 {
        self.repair.map_or(0, |repair| repair.index)
    }

    /// The cluster state for a backup at an earlier index, with the version and format of that index. The members
    /// stay as they are, because a restored cluster gets new ones.
    pub fn for_backup_at(&self, index: u64) -> Self {
        let mut cluster =
            ClusterState { repair: None, copy_index: None, resume_index: 0, replaces_state: false, ..self.clone() };
        cluster.machine.retain(|version| version.since <= index);
        cluster.formats.retain(|format| format.since <= index);
        cluster
    }

    pub fn incarnation(&self) -> Option<Uid> {
        Uid::from_bytes(&self.incarnation)
    }

    pub fn recorded_directory(&self, id: NodeId) -> Option<Uid> {
        Uid::from_bytes(&self.member(id)?.directory)
    }

    /// Whether commands must wait, because the members may have different bytes (S35, switch).
    pub(crate) fn is_switching(&self) -> bool {
        self.copy_index == Some(0)
    }

    /// The index up to which a snapshot with this cluster state replaces the log, so that no new member replays
    /// commands from before the switch.
    pub(crate) fn obsolete_index(&self) -> u64 {
        match self.copy_index {
            Some(0) => self.repair_index(),
            index => index.unwrap_or(0),
        }
    }
}

/// Returns the last of these changes that precedes `index`.
fn active_at(changes: &[MachineVersion], index: u64) -> MachineVersion {
    changes.iter().rev().find(|change| change.since < index).copied().unwrap_or(MachineVersion::FIRST)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn s23_a_rebuilt_cluster_gives_out_no_id_and_knows_no_start_of_the_one_before_it() {
        let members = |ids: &[NodeId]| ids.iter().map(|id| (*id, format!("h:{id}"))).collect::<BTreeMap<_, _>>();
        let mut old = ClusterState::founding(&members(&[1, 2, 3, 7]));
        old.incarnation = Uid(9).to_bytes();
        old.drop_member(7);
        old.call(&[Present { id: 1, start: 5, ..Present::default() }]);
        let mut newer = old.clone();
        newer.put_member(Member { id: 8, addr: "h:8".into(), ..Member::default() });
        let number = Uid::of_parts([&b"token"[..]]);
        let new = old.rebuilt(&newer, &members(&[1, 4]), number);
        assert_eq!((&new.voters[..], &new.learners[..], new.called().len()), (&[1, 4][..], &[][..], 0));
        assert!([2, 3, 7, 8].iter().all(|id| new.is_removed(*id)) && !new.is_removed(1));
        assert!(new.next_id > newer.next_id);
        assert_eq!(new.incarnation(), Some(number));
        let directories: BTreeSet<_> = [1, 4].iter().map(|id| new.recorded_directory(*id).unwrap()).collect();
        assert_eq!(directories.len(), 2);
        assert!(!new.was_recovered_from(Uid(9)), "a backup's cluster may still be wanted");
    }
}
