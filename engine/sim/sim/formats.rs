//! Upgrades and rollbacks of the library, and the checks of the library format (S24, library format).

use super::act::Act;
use super::draws::pick;
use super::host::Host;
use super::world::{Event, World, MILLI};

impl World {
    /// Draws an upgrade or a rollback of one node, and carries it out.
    pub fn draw_release(&mut self) {
        let active = self.oracle.newest_format;
        // A node that lacks the active format stays down until it is upgraded.
        let eligible = |host: &Host| host.life.is_some() || (host.format < active && !host.lost && !host.retired);
        let nodes: Vec<u64> = self.hosts.iter().filter(|(_, host)| eligible(host)).map(|(id, _)| *id).collect();
        let oldest = nodes.iter().copied().min_by_key(|id| self.hosts[id].format);
        let (Some(oldest), newest) = (oldest, self.profile.formats) else { return };
        let rng = &mut self.draws.deploys;
        let (node, format) = match self.hosts[&oldest].format {
            format if format < newest && rng.chance(0.8) => (oldest, format + 1),
            _ => (pick(rng, &nodes), rng.range(1, u64::from(newest) + 1) as u32),
        };
        let down = rng.range(0, 200 * MILLI);
        self.perform(Act::Release { node, format, down });
    }

    /// Restarts a node with a release that supports the library formats up to `format`.
    pub fn install_release(&mut self, id: u64, format: u32, down: u64) {
        self.kill(id, false);
        if let Some(host) = self.hosts.get_mut(&id) {
            host.format = format;
        }
        self.count("releases installed");
        self.after(down, Event::Restart(id));
    }

    /// Upgrades a node at the end of a run, so that it can serve.
    pub fn install_newest_release(&mut self, id: u64) {
        if self.hosts[&id].format < self.profile.formats {
            self.install_release(id, self.profile.formats, 0);
        }
    }
}
