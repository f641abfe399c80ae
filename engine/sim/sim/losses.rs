//! Losses: directories that are wiped or put back from a copy, disks that are corrupt, and what operators do then.
//! [`super::tolerance`] decides which losses are allowed.

use raftify_core::types::cluster::Uid;
use raftify_core::types::request::Request;
use raftify_core::types::roll_call::{History, Past};

use super::client_state::Op;
use super::disk::{Disk, Image};
use super::event::Event;
use super::files::Spoil;
use super::host::Host;
use super::profile::Sabotage;
use super::units::MILLI;
use super::world::World;

impl World {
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
            identity.archive_position = 0;
            identity.backoff = Default::default();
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
