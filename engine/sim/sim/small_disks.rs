//! Disks of a limited size, which the node and another process fill (S38, disk space).

use raftify_core::types::disk::DiskUsage;
use raftify_core::types::entry::Entry;

use super::disk::Disk;
use super::draws::skewed;
use super::world::{Event, Place, World};

/// The setting `disk_reserve` in runs with small disks.
pub const RESERVE_BYTES: u64 = 256 << 10;

fn stored_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len()) as u64 + 20
}

impl Disk {
    /// `None` if the disk has no limit, and is never measured.
    pub fn usage(&self, now: u64) -> Option<DiskUsage> {
        let size = self.size?;
        let log = self.synced.entries().map(stored_bytes).sum::<u64>();
        let files = self.files.sizes();
        let snapshots = files.iter().sum::<u64>();
        let taken = if now < self.ballast.1 { self.ballast.0 } else { 0 };
        let free = size.saturating_sub(log + snapshots + taken);
        let older_snapshots = files.iter().rev().skip(1).sum();
        Some(DiskUsage { free, size, log, snapshots, older_snapshots, unfinished_snapshots: 0 })
    }

    /// Lets another process take all but `left` bytes, until this time.
    pub fn fill(&mut self, now: u64, left: u64, until: u64) {
        self.ballast = (0, 0);
        self.ballast = (self.usage(now).map_or(0, |usage| usage.free.saturating_sub(left)), until);
    }

    pub fn fits(&self, now: u64, bytes: u64) -> bool {
        self.usage(now).is_none_or(|usage| bytes <= usage.free)
    }

    pub fn fits_writes(&self, now: u64) -> bool {
        let entries = self.in_flight.iter().flat_map(|write| write.entries.iter().flat_map(|entries| entries.iter()));
        self.size.is_none() || self.fits(now, entries.map(stored_bytes).sum())
    }
}

impl World {
    /// Measures now, and tells the core a little later.
    pub(super) fn measure_disk(&mut self, at: Place) {
        let Some(usage) = self.hosts[&at.0].disk.usage(self.now) else { return };
        let (low, high) = self.profile.sync;
        let delay = skewed(self.draws.disk(at.0), low, high);
        self.after(delay, Event::Measured { at, usage });
    }

    pub fn disk_measured(&mut self, at: Place, usage: DiskUsage) {
        let Some(life) = self.life(at) else { return };
        life.core.disk.measured(usage);
        if life.core.disk.is_behind() {
            self.count("measurements on paused nodes");
        }
        self.wake(at);
    }
}
