//! Graceful stops, as an application makes them: it prepares the stop, takes a snapshot, and closes the node. Whenever
//! all nodes are down after such stops, the operator changes their code (S41, graceful stop).

use raftify_core::types::request::Request;
use raftify_core::{Context, EntryKind};

use super::client_state::Op;
use super::event::{Event, StopPhase};
use super::units::{MILLI, Place, SECOND};
use super::world::World;

const TIMEOUT: u64 = 20 * SECOND;

impl World {
    /// Takes the next step of a stop. The node is started again `down` after its end.
    pub fn continue_stop(&mut self, at: Place, phase: StopPhase, down: u64) {
        let next = match phase {
            StopPhase::Signalled if !self.turmoil || self.life(at).is_some_and(|life| life.core.is_closing()) => return,
            StopPhase::Signalled => self
                .ask_by(at.0, Op::Stop, Some(TIMEOUT), |core, token| core.prepare_stop(token, Some(TIMEOUT)))
                .map(StopPhase::Preparing),
            StopPhase::Preparing(token) | StopPhase::Snapshotting(token) => match (self.result(token), phase) {
                (None, _) => Some(phase),
                (Some(Ok(_)), StopPhase::Preparing(_)) => {
                    self.ask(at.0, Op::Stop, Request::Snapshot, Some(TIMEOUT)).map(StopPhase::Snapshotting)
                }
                (Some(Ok(_)), _) => return self.end_clean_stop(at.0, down),
                (Some(Err(error)), _) => {
                    assert!(!self.profile.planned, "VIOLATION: node {} cannot stop cleanly: {error} (S41)", at.0);
                    self.count("stops with a warning");
                    return self.close(at.0, down);
                }
            },
        };
        if let Some(phase) = next {
            self.after(MILLI, Event::Stopping { at, phase, down });
        }
    }

    fn end_clean_stop(&mut self, id: u64, down: u64) {
        let host = &self.hosts[&id];
        let covered = host.life.as_ref().map_or(0, |life| life.core.positions().snapshot);
        for entry in host.disk.synced.read(covered + 1, u64::MAX, u64::MAX) {
            let kind = Context::of(&entry).map(|context| context.kind);
            assert!(
                !matches!(kind, Some(EntryKind::Command | EntryKind::CommandInSession)),
                "VIOLATION: the final snapshot of node {id} lacks the command at {} (S41)",
                entry.index
            );
        }
        self.count("clean stops");
        self.close(id, down);

        if self.profile.planned && self.alive().is_empty() {
            self.count("changes of code");
            self.oracle.change_code();
        }
    }

    /// Closes a node in order, as a program does. Every client that waits at this node gets an
    /// answer.
    pub fn close(&mut self, id: u64, down: u64) {
        let Some(at) = self.place(id) else { return };
        // The core first takes in what has arrived, because a closed core writes nothing any more.
        self.poll(at);
        let Some(life) = self.life(at) else { return };
        life.core.close();
        self.poll(at);
        assert!(
            !self.clients.wait_at(at),
            "VIOLATION: requests without an end after close: {:?}",
            self.pending_at(&[id])
        );
        self.kill(id, false);
        self.after(if self.turmoil { down } else { 0 }, Event::Restart(id));
    }
}
