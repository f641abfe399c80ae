//! The checks for needless elections and slow recovery from resets (S31, fast failover).
//!
//! An election is *needless* if the leader is running, and a majority of the voters has been in uninterrupted
//! contact with it. Lost messages, pauses and hung disks can cause one in any Raft cluster, so most runs only count
//! them. In a *steady* run, whose only faults are resets, each one is a violation. So is a request that is still waiting
//! long after the last reset.

use raft::eraftpb::{Message, MessageType};

use super::host::{Contact, voters_of};
use super::units::{MILLI, Place};
use super::world::World;

/// How long a request may take in a steady run once connections work again. It covers a redial, a heartbeat and a few
/// round trips, and is shorter than the election timeout of such a run.
const RECOVERY: u64 = 300 * MILLI;

impl World {
    /// Checks that a command or read that has just ended did not wait for a timeout because of a reset.
    pub fn check_recovery(&self, token: u64, asked_at: u64, asked_in_term: u64) {
        // A leader that loses its majority steps down. A request may then wait for an election, and for its grace period.
        let mut cores = self.hosts.values().filter_map(|host| Some(&host.life.as_ref()?.core));
        let kept_leader = cores.any(|core| core.is_leader() && core.term() == asked_in_term);
        if !self.profile.steady || !kept_leader || asked_in_term != self.oracle.newest_election {
            return;
        }
        let Some(last_reset) = self.network.rejected.values().max() else { return };
        let waited = self.now.saturating_sub(asked_at.max(*last_reset));
        assert!(waited <= RECOVERY, "VIOLATION: request {token} still waited {waited} µs after a reset (S15)");
    }

    /// The longest silence that does not interrupt a [`Contact`], and the time after which one counts.
    fn contact_span(&self) -> u64 {
        self.profile.config.election_timeout().as_micros() as u64 / 2
    }

    /// Records that a node has received this message.
    pub fn note_contact(&mut self, at: Place, message: &Message) {
        if ![MessageType::MsgHeartbeat as i32, MessageType::MsgAppend as i32].contains(&message.msg_type) {
            return;
        }
        let (now, span) = (self.now, self.contact_span());
        let Some(life) = self.life(at).filter(|life| life.core.term() <= message.term) else { return };
        let earlier = life.contact.filter(|contact| contact.term == message.term && now - contact.last < span);
        let since = earlier.map_or(now, |contact| contact.since);
        life.contact = Some(Contact { leader: message.from, term: message.term, since, last: now });
    }

    /// Counts the election that a vote request starts, and checks whether it is needless.
    pub fn check_election(&mut self, request: &Message) {
        if request.term <= self.oracle.newest_election {
            return;
        }
        self.oracle.newest_election = request.term;
        let span = self.contact_span();
        let is_in_contact = |id: &u64| {
            let contact = self.hosts.get(id).and_then(|host| host.life.as_ref()?.contact);
            contact.is_some_and(|c| c.term + 1 == request.term && self.now - c.last < span && self.now - c.since > span)
        };
        let cores = self.hosts.values().filter_map(|host| Some(&host.life.as_ref()?.core));
        let needless = cores.filter(|core| core.is_leader() && core.term() + 1 == request.term).any(|leader| {
            voters_of(leader)
                .iter()
                .filter(|half| !half.is_empty())
                .all(|half| half.iter().filter(|id| **id == leader.id() || is_in_contact(id)).count() > half.len() / 2)
        });
        assert!(
            !(needless && self.profile.steady),
            "VIOLATION: node {} starts an election for term {}, although a majority reaches the leader (S31)",
            request.from,
            request.term
        );
        self.count(match (request.context == raft::CAMPAIGN_TRANSFER, needless) {
            (true, _) => "elections for a transfer",
            (false, false) => "elections that were needed",
            (false, true) if self.profile.config.pre_vote && self.profile.config.check_quorum => "needless elections",
            (false, true) => "needless elections without pre_vote or check_quorum",
        });
    }
}
