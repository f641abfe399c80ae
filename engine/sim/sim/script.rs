//! Functions for named scenarios: a quiet cluster, and one thing that goes wrong.

use raftify_core::Error;
use raftify_core::types::budget::Account;
use raftify_core::types::request::Reply;

use super::draws::Draws;
use super::profile::Profile;
use super::units::SECOND;
use super::world::World;

/// The time within which everything happens in a quiet cluster.
pub const SOON: u64 = 20 * SECOND;

impl World {
    /// Returns a world without clients and faults, which keeps the results of requests.
    pub fn scripted(seed: u64, profile: Profile) -> World {
        let draws = Draws::new(seed);
        let told = std::env::var("RAFTIFY_SIM_TELL").is_ok();
        let mut world = World::new(seed, profile, draws, told);
        world.clients.keep = true;
        world
    }

    pub fn term(&self, id: u64) -> u64 {
        self.hosts[&id].life.as_ref().map_or(0, |l| l.core.term())
    }

    /// Waits until all nodes follow one leader. Returns the leader.
    pub fn settle(&mut self) -> u64 {
        assert!(self.run_until_so(SOON, |w| w.settled().is_some()), "no leader{}", self.describe());
        self.leader().unwrap()
    }

    /// Waits for a leader of these nodes, which are not cut off from each other. Returns the
    /// leader.
    pub fn settle_among(&mut self, ids: &[u64]) -> u64 {
        let led =
            |w: &World| ids.iter().copied().find(|id| w.hosts[id].life.as_ref().is_some_and(|l| l.core.is_leader()));
        let served = self.run_until_so(SOON, |w| {
            let Some(leader) = led(w) else { return false };
            let follows = |id: &&u64| w.hosts[id].life.as_ref().is_some_and(|l| l.core.positions().leader == leader);
            ids.iter().filter(follows).count() == ids.len()
        });
        assert!(served, "no leader among {ids:?}{}", self.describe());
        led(self).unwrap()
    }

    pub fn outcome(&mut self, token: u64) -> Result<Reply, Error> {
        assert!(
            self.run_until_so(SOON, |w| w.result(token).is_some()),
            "request {token} does not end{}",
            self.describe()
        );
        self.result(token).unwrap().clone()
    }

    /// Proposes `count` commands at this node, and waits until they are done.
    pub fn done(&mut self, id: u64, count: usize) {
        let tokens: Vec<u64> = (0..count).map(|_| self.propose(id, Some(10 * SECOND)).unwrap().0).collect();
        for token in tokens {
            if let Err(error) = self.outcome(token) {
                assert_eq!(error.code, raftify_core::ErrorCode::ApplyFailed, "{error}");
            }
        }
    }

    /// Gives up these calls at a node, where the connections of `closed` have ended.
    pub fn forget_calls(&mut self, id: u64, closed: &[Account], tokens: &[u64]) {
        let Some(at) = self.place(id) else { return };
        // A result that is on its way must not be taken for a stray one.
        self.poll(at);
        let gone = tokens.iter().copied().filter(|token| self.clients.pending.remove(token).is_some()).collect();
        if let Some(life) = self.life(at) {
            life.core.forget_clients(closed, &gone);
        }
        self.wake(at);
    }

    pub fn cut_off(&mut self, id: u64) {
        let others: Vec<u64> = self.hosts.keys().copied().filter(|other| *other != id).collect();
        self.network.cut.extend(others.iter().flat_map(|other| [(id, *other), (*other, id)]));
    }

    pub fn others(&self, id: u64) -> Vec<u64> {
        self.hosts.keys().copied().filter(|other| *other != id).collect()
    }

    /// Joins a new node: reserves an id, starts the node, and waits until it is a voter. Returns
    /// its id.
    pub fn grow(&mut self, via: u64, addr: &str) -> u64 {
        use super::client_state::Op;
        use raftify_core::types::request::Request;
        let addr = addr.to_string();
        let token = self.ask(via, Op::Reserve(addr.clone()), Request::ReserveId { addr }, Some(10 * SECOND)).unwrap();
        let Ok(Reply::Ticket(ticket)) = self.outcome(token) else { panic!("no ticket") };
        let id = ticket.reserved_id;
        assert!(self.run_until_so(SOON, |w| w.place(id).is_some()));
        let token = self.join(via, id, false, Some(15 * SECOND)).unwrap();
        self.outcome(token).unwrap();
        id
    }
}
