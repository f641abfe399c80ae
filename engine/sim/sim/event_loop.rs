//! The event loop: advances the clock, and passes each event to its handler.

use std::cmp::Reverse;

use super::event::Event;
use super::world::{Scheduled, World};

impl World {
    /// Runs until this time.
    pub fn run_until(&mut self, until: u64) {
        while self.queue.peek().is_some_and(|Reverse(next)| next.at <= until) {
            let Some(Reverse(next)) = self.queue.pop() else { break };
            self.now = next.at;
            if let Some(place) = next.event.place() {
                if !self.is_alive(place) {
                    continue;
                }
                let paused = self.blocked_until(place, &next.event);
                if paused > self.now {
                    self.number += 1;
                    self.queue.push(Reverse(Scheduled {
                        at: paused,
                        class: next.class,
                        number: self.number,
                        event: next.event,
                    }));
                    continue;
                }
                self.report_late_tick(place);
            }
            self.events += 1;
            self.happen(*next.event);
        }
        self.now = self.now.max(until);
    }

    pub fn run_for(&mut self, time: u64) {
        self.run_until(self.now + time);
    }

    /// Runs until the condition holds. Returns false if it does not hold in time.
    pub fn run_until_so(&mut self, limit: u64, mut so: impl FnMut(&mut World) -> bool) -> bool {
        let end = self.now + limit;
        loop {
            if so(self) {
                return true;
            }
            if self.now >= end {
                return false;
            }
            self.run_for(self.profile.tick.min(end - self.now));
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Tick(at) => self.tick(at),
            Event::Poll(at) => self.poll(at),
            Event::Deadline(at) => self.deadline(at),
            Event::Synced(at) => self.synced(at),
            Event::Machine(at) => self.machine_done(at),
            Event::Answered(at) => self.answered(at),
            Event::SnapshotFile { at, id, bytes } => self.snapshot_file_done(at, id, bytes),
            Event::Fetched { at, fetch } => self.fetched(at, fetch),
            Event::Measured { at, usage } => self.disk_measured(at, usage),
            Event::Dial { at, to } => self.dial(at, to),
            Event::Hello { from, to, stream, hello } => self.hello(from, to, stream, &hello),
            Event::Welcome { at, peer, stream, welcome } => self.welcome(at, peer, stream, &welcome),
            Event::DialFailed { at, peer } => self.dial_failed(at, peer),
            Event::Refused { at, peer } => self.refused(at, peer),
            Event::Broken { at, peer, stream } => self.broken(at, peer, stream),
            Event::Deliver { from, to, stream, body } => self.deliver(from, to, stream, body),
            Event::DeliverBytes { from, to, stream, bytes } => self.deliver_bytes(from, to, stream, &bytes),
            Event::Snapshot { send, from, to, stream, meta, file, message, purpose } => {
                self.snapshot_arrives(send, from, to, stream, meta, file, *message, purpose);
            }
            Event::SnapshotSent { at, peer, send, delivered } => self.snapshot_sent(at, peer, send, delivered),
            Event::Stopping { at, phase, down } => self.continue_stop(at, phase, down),
            Event::Restart(id) => self.start(id),
            Event::Move(id, addr) => self.relocate(id, addr),
            Event::ConfirmMove(at) => self.confirm_move(at),
            Event::Late { from, to, body } => self.late(from, to, body),
            Event::Retry(retry) => self.retry(retry),
            Event::Client => self.client_acts(),
            Event::Fault => self.fault_strikes(),
            Event::Deploy => self.deploys(),
            Event::Act(act) => self.perform(*act),
            Event::Cut { cut, long, gap, times } => self.cut(cut, long, gap, times),
            Event::Heal { cut, long, gap, times } => self.heal(cut, long, gap, times),
            Event::Power(id) => self.kill(id, true),
        }
    }
}
