//! Losses: directories that are wiped or put back from a copy, and disks that are corrupt. Here is
//! also what operators do then, and what they may not do.
//!
//! A loss uses up one of the failures that the cluster tolerates, until its member is removed. So
//! nothing may be lost that would leave a configuration without a majority, and no healthy member
//! may be taken out of the voting where that would do so. No cluster survives such an operator.

use raftify_core::types::cluster::ClusterState;
use raftify_core::types::cluster::Uid;
use raftify_core::types::request::Request;
use raftify_core::types::roll_call::{History, Past};

use super::act::Alter;
use super::clients::Op;
use super::disk::{Disk, Image, Sabotage};
use super::files::Spoil;
use super::host::Host;
use super::world::{Event, World, MILLI, SECOND};

/// The longest time for which the network may keep a request whose caller has no certain answer.
const MAY_STILL_COME: u64 = 12 * SECOND;

impl World {
    /// Returns the members as they are known to the node that has applied most.
    fn newest_view(&self) -> Option<ClusterState> {
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        lives.max_by_key(|l| l.core.positions().core_applied).map(|l| l.core.cluster().clone())
    }

    fn is_lost(&self, id: u64) -> bool {
        self.hosts.get(&id).is_some_and(|h| h.lost)
    }

    /// Whether every configuration that a node uses keeps a majority of healthy voters without this
    /// node.
    fn can_do_without(&self, id: u64) -> bool {
        let well = |voter: &&u64| **voter != id && !self.is_lost(**voter);
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        lives.map(|l| l.core.cluster()).all(|cluster| {
            // A learner may become a voter before its loss is noticed, and before any other learner
            // does (seed 221836601).
            let soon: Vec<u64> =
                cluster.voters.iter().chain(cluster.learners.iter().filter(|id| !well(id))).copied().collect();
            let halves = [&cluster.voters, &cluster.voters_outgoing, &soon];
            halves.iter().all(|half| half.is_empty() || half.iter().filter(well).count() > half.len() / 2)
        })
    }

    fn may_lose(&self, id: u64) -> bool {
        let there = self.profile.wipes > 0 && self.hosts.get(&id).is_some_and(|h| !h.lost && !h.retired);
        let Some(cluster) = self.newest_view().filter(|_| there) else { return false };
        // The limit of S11 (cluster bootstrap): every member must be up and know whose directory it was.
        let knows = |member: &u64| {
            let life = self.hosts.get(member).and_then(|h| h.life.as_ref());
            *member == id
                || self.is_lost(*member)
                || life.is_some_and(|l| l.core.cluster().recorded_directory(id).is_some())
        };
        let members: Vec<u64> = cluster.members().iter().map(|m| m.id).collect();
        members.contains(&id)
            && !self.could_found_anew(id)
            && members.iter().all(knows)
            && !self.removal_may_come()
            && self.can_do_without(id)
    }

    /// Whether the node could found a new cluster after a loss. That is so if it is a majority by
    /// itself (seed 6027491), or if another of its founders has never learned what they founded,
    /// even if that founder was removed since (seed 7004465).
    fn could_found_anew(&self, id: u64) -> bool {
        let Some(founding) = self.hosts.get(&id).map(|h| &h.founding) else { return false };
        let unaware = |other: u64| {
            let host = self.hosts.get(&other).filter(|h| other != id && !h.retired);
            host.is_some_and(|h| h.disk.synced.identity.incarnation.is_none())
        };
        founding.voters.len() == 1 || founding.members().iter().any(|m| unaware(m.id))
    }

    /// Whether an earlier request may still take a healthy member out of the voting. The request
    /// may be on its way, or in a log, where it may wait for its commit as long as no leader stays
    /// (seed 129466052).
    fn removal_may_come(&self) -> bool {
        let now = self.now;
        self.clients.removals.values().any(|until| until.is_none_or(|until| now < until))
            || self.hosts.values().any(|h| !h.retired && h.disk.may_change_members())
    }

    /// Whether a reasonable operator asks for this now: while a lost member has a vote, no healthy
    /// one may lose its vote.
    pub fn is_sane(&self, changes: &[Alter]) -> bool {
        let takes_away = |change: &Alter| match change {
            Alter::Remove(id) | Alter::Demote(id) => !self.is_lost(*id),
            Alter::Add { .. } | Alter::Promote(_) | Alter::Address { .. } => false,
        };
        !changes.iter().any(takes_away) || !self.has_lost_voters()
    }

    pub fn has_lost_voters(&self) -> bool {
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        let votes = |l: &super::host::Life| {
            let cluster = l.core.cluster();
            cluster.voters.iter().chain(&cluster.voters_outgoing).any(|id| self.is_lost(*id))
        };
        lives.into_iter().any(votes)
    }

    pub fn has_lost_members(&self) -> bool {
        let lives = self.hosts.values().filter_map(|h| h.life.as_ref());
        lives.into_iter().any(|l| l.core.cluster().members().iter().any(|m| self.is_lost(m.id)))
    }

    /// Notes that the outcome of this request is unknown: it may be in a log, or on its way.
    pub fn may_have_removed(&mut self, token: u64) {
        let until = self.now + MAY_STILL_COME;
        if let Some(known) = self.clients.removals.get_mut(&token) {
            *known = Some(until);
        }
    }

    /// Loses a directory for good, if every running node knows whose directory it was (the limit of
    /// S11, cluster bootstrap).
    pub fn wipe(&mut self, id: u64) {
        if !self.may_lose(id) {
            return;
        }
        self.profile.wipes -= 1;
        self.kill(id, true);
        self.tell(|| format!("the directory of node {id} is wiped"));
        self.count("directories wiped");
        self.lose_directory(id);
        self.after(10 * MILLI, Event::Restart(id));
    }

    /// Lets the next start begin with an empty directory.
    pub fn lose_directory(&mut self, id: u64) {
        let directory = Uid(u128::from(self.draws.node(id).next()));
        let keeps_name = self.profile.sabotage == Some(Sabotage::WipedKeepsItsName);
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let mut identity = host.disk.synced.identity.clone();
        if !keeps_name {
            identity.directory = directory;
            identity.incarnation = None;
            identity.past = Past::default();
        }
        host.disk = Disk::new(Image::born(identity, &host.founding));
        host.kept = None;
        host.wiped = true;
        host.lost = true;
    }

    /// Copies the directory, as a program may do beside the running node.
    pub fn copy(&mut self, id: u64) {
        if let Some(host) = self.hosts.get_mut(&id).filter(|h| !h.lost && !h.retired) {
            host.copy = Some((host.disk.synced.clone(), host.disk.files.clone()));
            self.tell(|| format!("the directory of node {id} is copied"));
        }
    }

    /// Replaces the directory of this node by an older copy, if every healthy node can know that:
    /// the logs on their disks name something about the node that the copy does not hold. If no
    /// node can know it, acknowledged entries are lost; that is a limit of S21 (older copies).
    pub fn put_back(&mut self, id: u64, down: u64) {
        let known = |w: &World| {
            let (image, _) = w.hosts.get(&id)?.copy.as_ref()?;
            let index = image.hard_state.commit;
            let past = History {
                starts: image.identity.past.starts.clone(),
                term: image.term(index)?,
                index,
                last_term: image.term(image.last_index())?,
                last: image.last_index(),
                ..History::default()
            };
            let knows = |host: &Host| {
                let history = host.life.as_ref()?.core.hello(id).history?;
                let call = history.newest_call(id).filter(|call| past.has_lost(call))?;
                Some(host.disk.synced.covers(call.index, call.term))
            };
            let mut others = w.hosts.iter().filter(|(other, h)| **other != id && !h.lost && !h.retired);
            Some(others.all(|(_, host)| knows(host) == Some(true)))
        };
        if known(self) != Some(true) || !self.may_lose(id) {
            return;
        }
        self.profile.wipes -= 1;
        self.count("older copies put back");
        self.take_copy(id);
        self.after(down, Event::Restart(id));
    }

    /// Replaces the directory by the copy, whether or not another node can know of it.
    pub fn take_copy(&mut self, id: u64) {
        self.kill(id, true);
        self.tell(|| format!("an older copy of the directory of node {id} is put back"));
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let Some((image, files)) = host.copy.take() else { return };
        host.disk = Disk::new(image);
        host.disk.files = files;
        host.kept = None;
        (host.put_back, host.lost) = (true, true);
    }

    /// Lets the owner accept the copies that were put back. From the next start on, they are the
    /// directories of their members.
    pub fn accept_copies(&mut self) {
        self.profile.config.accept_older_copy = true;
        for host in self.hosts.values_mut().filter(|h| h.put_back) {
            (host.put_back, host.lost) = (false, false);
        }
    }

    /// Turns a bit of this node's log. The node stops when it reads that bit (S10, stop after
    /// a failed write), and does not start any more.
    pub fn flip(&mut self, id: u64) {
        if self.may_lose(id) {
            self.profile.wipes -= 1;
            self.tell(|| format!("a bit turns on the disk of node {id}"));
            if let Some(host) = self.hosts.get_mut(&id) {
                host.disk.flipped = true;
                host.lost = true;
            }
        }
    }

    /// Whether the node is lost, and no other node has taken its address since, or is about to.
    pub fn is_to_be_replaced(&self, id: u64) -> bool {
        let lost = self.hosts.get(&id).filter(|h| h.lost && !h.addr.is_empty());
        lost.is_some_and(|h| !self.clients.reserves(&h.addr))
    }

    /// Damages the file of the node's snapshot (S6, snapshot before log). The next start finds that
    /// out.
    pub fn spoil_snapshot(&mut self, id: u64, how: Spoil, all: bool, down: u64) {
        let here = |w: &World| w.hosts.get(&id).filter(|h| !h.lost).and_then(|h| h.disk.synced.snapshot.clone());
        let named = |w: &World| here(w).filter(|m| m.has_file);
        if named(self).is_none() {
            return;
        }
        // Even if the snapshot must not be lost, the node may crash.
        self.crash(id, true, down);
        let may_lose = self.may_lose(id);
        let (spares, sabotage) = (self.profile.spares, self.profile.sabotage);
        let (Some(meta), Some(host)) = (named(self), self.hosts.get_mut(&id)) else { return };
        let log = host.disk.synced.open().0;
        let stands_in = host.disk.files.stand_in(&log, sabotage).filter(|_| spares && !all);
        if stands_in.is_none() && !may_lose {
            return;
        }
        host.disk.files.spoil(&meta, how);
        while let Some(spare) = host.disk.files.stand_in(&log, sabotage).filter(|_| all) {
            host.disk.files.spoil(&spare, how);
        }
        host.lost = stands_in.is_none();
        self.tell(|| {
            format!(
                "the snapshot {} of node {id} is spoiled; {:?} stands in",
                meta.index,
                stands_in.as_ref().map(|m| m.index)
            )
        });
        self.count(if stands_in.is_some() { "snapshots that another stood in for" } else { "snapshots lost" });
        if stands_in.is_none() {
            self.profile.wipes -= 1;
        }
    }

    /// Gives the machine of a lost member an empty directory and a new id. It joins from the same
    /// address and replaces the lost member (S12, ids are never reused).
    pub fn rejoin(&mut self, via: u64, lost: u64, timeout: Option<u64>) {
        if !self.is_to_be_replaced(lost) || via == lost {
            return;
        }
        let addr = self.hosts[&lost].addr.clone();
        self.kill(lost, false);
        if let Some(host) = self.hosts.get_mut(&lost) {
            host.retired = true;
        }
        self.count("lost members that join again");
        self.ask(via, Op::Reserve(addr.clone()), Request::ReserveId { addr }, timeout);
    }
}
