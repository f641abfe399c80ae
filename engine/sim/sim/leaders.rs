//! What a real driver measures for the choice of leader, and the bounds on the changes of leader (S42).

use std::time::Duration;

use raftify_core::types::handover::{Handover, Reason};
use raftify_core::types::machine::MachineRequest;
use raftify_core::types::prepare::RunningCall;

use super::act::Act;
use super::event::Event;
use super::units::{Place, SECOND};
use super::world::World;

impl World {
    /// Returns until when this event has to wait for its process or its application.
    pub(super) fn blocked_until(&self, at: Place, event: &Event) -> u64 {
        let host = &self.hosts[&at.0];
        let stall = host.stalls.at(self.now).filter(|_| matches!(event, Event::Machine(_)));
        host.freezes.at(self.now).or(stall).map_or(0, |block| block.end).max(host.paused_until)
    }

    pub(super) fn report_late_tick(&mut self, at: Place) {
        let host = self.hosts.get_mut(&at.0).expect("a running host");
        let Some(life) = host.life.as_mut().filter(|life| life.next_tick < self.now) else { return };
        let late = self.now - std::mem::replace(&mut life.next_tick, self.now);
        life.core.note_late_tick(Duration::from_micros(late * host.rate / 1000));
        host.disk.discount_pause(late);
    }

    /// Returns the call that takes the time of the state machine's current request, and that time.
    pub(super) fn longest_call(&self, at: Place) -> Option<(RunningCall, u64)> {
        let MachineRequest::Prepare(batch) = self.hosts[&at.0].life.as_ref()?.machine.queue.front()? else {
            return None;
        };
        let times = batch.proposals.iter().enumerate().filter_map(|(position, proposal)| {
            let command = u64::from_le_bytes(*proposal.data.first_chunk()?);
            Some((*self.clients.call_times.get(&command)?, position))
        });
        times.max().map(|(time, position)| (RunningCall { batch: batch.id, position, name: "Shop.order".into() }, time))
    }

    pub(super) fn report_before_tick(&mut self, at: Place, interval: u64) {
        let now = self.now;
        let stream_from = |peer: &u64| self.hosts.get(peer)?.life.as_ref()?.streams.get(&at.0);
        let is_sending = |peer: &u64| stream_from(peer).is_some_and(|stream| stream.open && stream.passed > now);
        let senders: Vec<u64> = self.network.narrow.keys().copied().filter(is_sending).collect();
        let stall = self.hosts[&at.0].stalls.at(now);
        let has_own_work = self.hosts[&at.0].has_own_work;
        let call = self.longest_call(at).map(|(call, _)| call);

        let Some(life) = self.life(at) else { return };
        life.next_tick = now + interval;
        let has_work = has_own_work || life.machine.busy || life.core.needs_application_probe();
        let wait = stall.filter(|_| has_work).map_or(0, |block| now - block.start);
        life.core.note_running_call(call);
        life.core.note_application_wait(Duration::from_micros(wait));
        senders.into_iter().for_each(|peer| life.core.note_partial_message(peer));
    }

    pub(super) fn note_handover(&mut self, at: Place, handover: Handover) {
        self.tell(|| format!("node {}: {handover}", at.0));
        let term = self.life(at).map_or(0, |life| life.core.term());
        self.handovers.insert(term, handover);
    }

    pub(super) fn note_new_leader(&mut self, id: u64) {
        self.led_terms.extend(self.hosts[&id].life.as_ref().map(|life| life.core.term()));
    }

    /// Checks that the leader has not changed more often than the run's faults and requests explain.
    pub fn check_leader_changes(&self, background: u64) {
        let count =
            |is_counted: fn(Reason) -> bool| self.handovers.values().filter(|it| is_counted(it.reason)).count() as u64;
        let check = |what: &str, count: u64, limit: u64| {
            assert!(
                count <= limit,
                "VIOLATION: {count} {what}, but at most {limit} are needed (S42): {:?}",
                self.handovers
            );
        };

        // No fault excuses these.
        let doublings = u64::from((self.now / self.election_timeout()).ilog2());
        check("handovers for speed or priority", count(Reason::is_optional), doublings);

        let explained: u64 = self.steps.iter().map(|step| self.changes_explained_by(&step.act)).sum();
        check(
            "changes of leader",
            self.led_terms.len() as u64,
            2 + count(Reason::is_optional) + explained + background,
        );
    }

    /// Returns how many changes the profile explains without any fault, because messages are lost, or because the
    /// ordinary delays come close to the election timeout.
    pub fn background_leader_changes(&self) -> u64 {
        let profile = &self.profile;
        let longest_delay = (profile.sync.1 + 2 * profile.delay.1).max(profile.machine.1 + profile.answer.1);
        let is_noisy = profile.loss > 0.01 || longest_delay > self.election_timeout() / 2;
        if is_noisy { profile.turmoil / (5 * self.election_timeout()) } else { 0 }
    }

    fn election_timeout(&self) -> u64 {
        self.profile.config.election_timeout().as_micros() as u64
    }

    /// A disturbance can cost an election, and then a handover by a winner that cannot serve.
    fn changes_explained_by(&self, act: &Act) -> u64 {
        let timeouts = |long: u64| long / self.election_timeout();
        match *act {
            Act::Propose { .. } | Act::ProposeBatch { .. } | Act::Read { .. } => 0,
            Act::Cancel { .. } | Act::Snapshot { .. } | Act::Verify { .. } => 0,
            Act::Jump { .. } | Act::Copy { .. } | Act::Corrupt { .. } | Act::Reserve { .. } => 0,
            Act::Cut { long, times, .. } => times * (2 + timeouts(long) / 2),
            Act::CutLeaders { count, .. } => 2 * count,
            Act::DropLarge { long, .. } => 1 + long / (3 * SECOND),
            _ => 2,
        }
    }
}
