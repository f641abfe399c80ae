//! The oracle: the promises that must hold between nodes. It sees everything that nodes write,
//! send, commit, apply and answer. The nodes do not see the oracle.
//!
//! It checks one leader a term, one vote a term, log matching, leader completeness, durability
//! before promises (S1, persist before send), and one sequence of committed and applied entries on
//! all nodes. Every outcome that a caller is told must be the true one (S15, three outcomes), and
//! no read may be stale (S16, reads).

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use raftify_core::ClusterState;
use raftify_core::types::entry::Entry;

use super::draws::mix;
use super::history::History;
use super::session_order::SessionOrder;

/// The log of a running node as it was written, synced or not: (term, hash) of each entry.
pub struct Shadow {
    pub base: u64,
    pub base_term: u64,
    entries: VecDeque<(u64, u64)>,
    /// The entries up to this index were compared with the committed ones.
    pub checked: u64,
    /// The entries up to this index were sent to other nodes, or are on the disk.
    told: u64,
}

impl Shadow {
    pub fn new(base: u64, base_term: u64, checked: u64) -> Self {
        Shadow { base, base_term, entries: VecDeque::new(), checked, told: base }
    }

    pub fn last(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    pub fn at(&self, index: u64) -> Option<(u64, u64)> {
        self.entries.get(index.checked_sub(self.base + 1)? as usize).copied()
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.base {
            return Some(self.base_term);
        }
        self.at(index).map(|(term, _)| term)
    }
}

#[derive(Clone, Copy)]
struct CommittedEntry {
    term: u64,
    hash: u64,
    /// The lowest term in which a node was seen to know the entry as committed.
    seen_in: u64,
}

#[derive(Default)]
pub struct Oracle {
    /// (index, term) → (hash, term of the entry before).
    entries: HashMap<(u64, u64), (u64, u64)>,
    committed: Vec<Option<CommittedEntry>>,
    /// Index → (command, hash of the state after it, leader's clock, position).
    applied: Vec<Option<(u64, u64, u64, u64)>>,
    /// Index → the state machine version and the library format in which the command was applied.
    versions: Vec<Option<(u32, u32)>>,
    /// The newest library format that any node has activated.
    pub newest_format: u32,
    /// Node → the newest library format that it has ever requested.
    pub requested_formats: HashMap<u64, u32>,
    /// The highest term for which a node has requested votes.
    pub newest_election: u64,
    /// (index, node) → the taints of the states that were hashed there. A restarted node may hash an index again.
    pub taints: HashMap<(u64, u64), Vec<u64>>,
    /// The layout to which commands are applied after the switch (S35, switch).
    pub layout: Option<u64>,
    /// The newest repair that each node has had in its snapshot, and whether the switch's copy was seen confirmed.
    pub copies: HashMap<u64, u64>,
    pub is_copy_confirmed: bool,
    /// The commands below this index were applied by code that has since been replaced (S41, graceful stop).
    new_code_index: u64,
    command_at: HashMap<u64, u64>,
    /// Commands whose callers were told that they are certainly not done.
    never: HashSet<u64>,
    /// Commands whose callers were told that they are done or committed.
    promised: HashSet<u64>,
    /// (command, position, hash) of the states that answers without an entry came from.
    seen_states: Vec<(u64, u64, u64)>,
    leaders: HashMap<u64, (u64, u64)>,
    /// The terms whose leader ran a state machine without the prepare step.
    pub unprepared_terms: HashSet<u64>,
    votes: HashMap<(u128, u64), u64>,
    /// Everything up to this index was acknowledged, or seen by a read.
    pub floor: u64,
    pub newest_committed: u64,
    pub acknowledged: u64,
    pub history: History,
    pub session_order: SessionOrder,
    /// The members from each index on, as the first node that came there reported them.
    members: BTreeMap<u64, Members>,
}

/// The voters, the learners, and the addresses of all members.
pub type Members = (Vec<u64>, Vec<u64>, Vec<(u64, String)>);

fn slot<T: Clone>(of: &mut Vec<Option<T>>, index: u64) -> &mut Option<T> {
    let at = index as usize;
    if of.len() <= at {
        of.resize(at + 1, None);
    }
    &mut of[at]
}

pub fn entry_hash(entry: &Entry) -> u64 {
    let low = crc32c::crc32c(&entry.data);
    let high = crc32c::crc32c_append(entry.entry_type as u32, &entry.context);
    mix(u64::from(low) << 32 | u64::from(high), entry.data.len() as u64)
}

impl Oracle {
    pub fn change_code(&mut self) {
        self.new_code_index = self.applied.iter().rposition(Option::is_some).map_or(0, |index| index as u64 + 1);
    }

    /// Notes entries that a node writes, or starts with. They are its log from now on, synced or
    /// not.
    pub fn wrote(&mut self, node: u64, shadow: &mut Shadow, entries: &[Entry]) {
        for entry in entries {
            assert!(
                entry.index > shadow.base && entry.index <= shadow.last() + 1,
                "VIOLATION: node {node} writes {} to a log of {}..={}",
                entry.index,
                shadow.base,
                shadow.last()
            );
            assert!(
                entry.index > shadow.checked,
                "VIOLATION: node {node} overwrites the committed entry {} (committed up to {})",
                entry.index,
                shadow.checked
            );
            shadow.entries.truncate((entry.index - shadow.base - 1) as usize);
            shadow.told = shadow.told.min(entry.index - 1);
            shadow.entries.push_back((entry.term, entry_hash(entry)));
        }
    }

    /// Notes that the entries up to this index are on a disk, or leave the node. From now on, an
    /// index and a term name one entry and one history. Entries that no other node has seen may die
    /// with their writer, for example those of a single voter that wins at once. They may be
    /// replaced in the same term.
    pub fn settles(&mut self, node: u64, shadow: &mut Shadow, upto: u64) {
        for index in shadow.told.max(shadow.base) + 1..=upto.min(shadow.last()) {
            let (term, hash) = shadow.at(index).expect("within the log");
            let before = shadow.term(index - 1).expect("the entry before is there");
            let known = *self.entries.entry((index, term)).or_insert((hash, before));
            assert_eq!(
                known,
                (hash, before),
                "VIOLATION: log matching: node {node} holds another entry at index {index} of term {term}"
            );
            shadow.told = index;
        }
    }

    /// Notes that a node counts everything up to `commit` as committed. Returns index and term of
    /// the entries that were not known to be committed before.
    pub fn commits(&mut self, node: u64, shadow: &mut Shadow, commit: u64, term: u64) -> Vec<(u64, u64)> {
        let mut fresh = Vec::new();
        while shadow.checked < commit {
            let index = shadow.checked + 1;
            let (entry_term, hash) = shadow
                .at(index)
                .unwrap_or_else(|| panic!("VIOLATION: node {node} commits {index}, which it does not hold"));
            match slot(&mut self.committed, index) {
                Some(known) => {
                    assert_eq!(
                        (known.term, known.hash),
                        (entry_term, hash),
                        "VIOLATION: state machine safety: node {node} commits another entry at index {index}"
                    );
                    known.seen_in = known.seen_in.min(term);
                }
                empty => {
                    *empty = Some(CommittedEntry { term: entry_term, hash, seen_in: term });
                    fresh.push((index, entry_term));
                }
            }
            self.newest_committed = self.newest_committed.max(index);
            shadow.checked = index;
        }
        fresh
    }

    /// Checks that a snapshot at this index has the term of the committed entry.
    pub fn snapshot_at(&mut self, node: u64, index: u64, term: u64) {
        if let Some(known) = slot(&mut self.committed, index) {
            assert_eq!(known.term, term, "VIOLATION: node {node} has a snapshot at {index} of another term");
        }
    }

    /// Notes that a node sends messages as the leader of a term. Checks election safety and leader
    /// completeness.
    pub fn leads(&mut self, node: u64, life: u64, term: u64, shadow: &Shadow) {
        let Some(known) = self.leaders.get(&term) else {
            self.leaders.insert(term, (node, life));
            return self.complete(node, term, shadow);
        };
        assert_eq!(*known, (node, life), "VIOLATION: election safety: two leaders in term {term} (node, start)");
    }

    fn complete(&self, node: u64, term: u64, shadow: &Shadow) {
        let newest = self
            .committed
            .iter()
            .enumerate()
            .rev()
            .find_map(|(index, known)| known.filter(|k| k.seen_in < term).map(|k| (index as u64, k)));
        if let Some((index, known)) = newest {
            let here = shadow.term(index);
            assert!(
                here == Some(known.term) || index < shadow.base,
                "VIOLATION: leader completeness: node {node} leads term {term} without the committed entry {index} of term {} (it has {here:?})",
                known.term
            );
        }
    }

    pub fn votes(&mut self, node: u64, directory: u128, term: u64, candidate: u64) {
        let known = *self.votes.entry((directory, term)).or_insert(candidate);
        assert_eq!(known, candidate, "VIOLATION: node {node} votes twice in term {term}");
    }

    /// Notes that a node's state machine has applied a command.
    #[allow(clippy::too_many_arguments)]
    pub fn applied(
        &mut self,
        node: u64,
        index: u64,
        command: u64,
        hash: u64,
        time_us: u64,
        position: u64,
        version: (u32, u32),
    ) {
        assert!(index >= self.new_code_index, "VIOLATION: node {node} applies {index} again with new code (S41)");
        let known = *slot(&mut self.versions, index).get_or_insert(version);
        assert_eq!(
            known, version,
            "VIOLATION: node {node} applies index {index} in another version or format (S22, S24)"
        );
        match slot(&mut self.applied, index) {
            Some(known) => assert_eq!(
                *known,
                (command, hash, time_us, position),
                "VIOLATION: node {node} applies another command, or onto another state, at index {index}"
            ),
            empty => {
                *empty = Some((command, hash, time_us, position));
                let at = *self.command_at.entry(command).or_insert(index);
                assert_eq!(at, index, "VIOLATION: command {command} is applied twice");
                assert!(
                    !self.never.contains(&command),
                    "VIOLATION: command {command} was certainly not done and is applied at index {index}"
                );
                let before = self.applied[..index as usize].iter().rev().take(64).find_map(|a| *a);
                if let Some((_, _, time, _)) = before {
                    assert!(time <= time_us, "VIOLATION: the leader's clock goes back at index {index}");
                }
            }
        }
    }

    /// Notes that a library format is active for the first time. Every member must have requested it, except for
    /// the initial members that a new cluster started without (S24, library format).
    pub fn activated_format(&mut self, cluster: &ClusterState) {
        let format = cluster.format();
        self.newest_format = format.number;
        if format.number == 1 {
            return;
        }
        let is_new = self.applied.iter().take(format.since as usize).all(Option::is_none);
        let members_then = self.members_then(format.since);
        for id in cluster.members().iter().map(|member| member.id) {
            let is_absent = is_new && cluster.recorded_directory(id).is_none();
            let is_later = !members_then.is_empty() && !members_then.contains(&id);
            assert!(
                is_absent || is_later || self.requested_formats.get(&id) >= Some(&format.number),
                "VIOLATION: format {} is activated, and node {id} has never requested it (S24)",
                format.number
            );
        }
    }

    /// Checks a state that was restored from a snapshot.
    pub fn restored(&mut self, node: u64, index: u64, hash: u64) {
        let known = self.applied[..self.applied.len().min(index as usize + 1)].iter().rev().find_map(|a| *a);
        let known = known.map_or(0, |(_, hash, _, _)| hash);
        assert_eq!(known, hash, "VIOLATION: node {node} restores another state at index {index}");
    }

    /// Notes the members that a node reports from this index on.
    pub fn members_from(&mut self, node: u64, index: u64, members: Members) {
        let known = self.members.entry(index).or_insert_with(|| members.clone());
        assert_eq!(*known, members, "VIOLATION: node {node} has other members from index {index} on");
    }

    /// Returns each set of voters that the cluster has had from this index on.
    pub fn voters_since(&self, index: u64) -> impl Iterator<Item = &Vec<u64>> {
        let then = self.members.range(..=index).next_back();
        then.into_iter().chain(self.members.range(index..)).map(|(_, (voters, _, _))| voters)
    }

    /// Returns the ids of the members at this index, as far as a node has reported them.
    pub fn members_then(&self, index: u64) -> Vec<u64> {
        let known = self.members.range(..=index).next_back();
        known.map_or(Vec::new(), |(_, (_, _, addresses))| addresses.iter().map(|(id, _)| *id).collect())
    }

    /// Checks the members that a node stores or sends for this index (S13, members at their index).
    pub fn members_at(&self, node: u64, what: &str, index: u64, cluster: &ClusterState) {
        let Some((since, known)) = self.members.range(..=index).next_back() else { return };
        let addresses = cluster.members().iter().map(|m| (m.id, m.addr.clone())).collect();
        let members: Members = (cluster.voters.clone(), cluster.learners.clone(), addresses);
        assert_eq!(
            members, *known,
            "VIOLATION: {what} of node {node} at {index} has other members than there were from index {since} on (S13)"
        );
    }

    /// Notes that a caller was told that its command is done, with this result.
    pub fn done(&mut self, command: u64, index: u64, position: u64) {
        let at = self.command_at.get(&command).copied();
        assert_eq!(at, Some(index), "VIOLATION: command {command} was acknowledged at index {index}");
        let right = self.applied[index as usize].map(|(_, _, _, position)| position);
        assert_eq!(right, Some(position), "VIOLATION: command {command} has somebody else's result");
        self.acknowledged += 1;
        self.history.written(command);
        self.floor = self.floor.max(index);
        self.promised.insert(command);
    }

    /// Checks a late answer to a command that has ended for its client. It must be the same as
    /// every other answer.
    pub fn is_answer(&self, command: u64, index: u64, position: u64) {
        let at = self.command_at.get(&command).copied();
        assert_eq!(at, Some(index), "VIOLATION: command {command} was acknowledged at index {index}");
        let right = self.applied[index as usize].map(|(_, _, _, position)| position);
        assert_eq!(right, Some(position), "VIOLATION: command {command} has somebody else's result");
    }

    /// Notes that a command was answered without being logged, from the state with this many commands and this hash.
    pub fn saw_state(&mut self, command: u64, position: u64, hash: u64) {
        self.seen_states.push((command, position, hash));
    }

    /// Notes that a caller was told only that its command is committed.
    pub fn promise(&mut self, command: u64) {
        self.promised.insert(command);
    }

    pub fn never(&mut self, command: u64) {
        assert!(
            !self.command_at.contains_key(&command),
            "VIOLATION: command {command} is applied and its caller was told that it is certainly not done"
        );
        self.never.insert(command);
        self.history.unwritten(command);
    }

    /// Notes that a command is proposed again after it was certainly not done.
    pub fn again(&mut self, command: u64) {
        self.never.remove(&command);
    }

    /// Checks at the end that every promised command was applied.
    pub fn finish(&self) {
        let mut lost: Vec<&u64> = self.promised.iter().filter(|c| !self.command_at.contains_key(c)).collect();
        lost.sort_unstable();
        assert!(lost.is_empty(), "VIOLATION: promised and never applied: {lost:?}");
        let states: HashMap<u64, u64> = self.applied.iter().flatten().map(|(_, hash, _, at)| (*at, *hash)).collect();
        for (command, position, hash) in &self.seen_states {
            assert!(
                *position == 0 || states.get(position) == Some(hash),
                "VIOLATION: command {command} is answered from a state that is not committed (S27)"
            );
        }
        self.history.check();
        self.session_order.check(self.applied.iter().flatten().map(|(command, ..)| *command));
    }
}
